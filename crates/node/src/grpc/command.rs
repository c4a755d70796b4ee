//! Redis commands over the native API.

use std::collections::VecDeque;
use std::net::SocketAddr;

use kontiki_commands::command::{MAX_VALUE_BYTES, Parsed, Read, scripts};
use kontiki_commands::table;
use kontiki_driver::answer_to_reply;
use kontiki_net::proto::{
    CommandReplies, CommandReply, CommandRequest, CommandResponse, command_reply,
};
use kontiki_net::{Failure, FailureCode};
use kontiki_routing::{Request, Response};
use kontiki_session::connection::audited_args;
use kontiki_session::{KeyspaceRead, NativeCommand, native_command, reply_bytes};
use kontiki_values::{Reply, hash64};
use tonic::Status;

use crate::audit::Actor;
use crate::grpc::service::{KvService, error_reply_status, invalid, shutting_down, unexpected};

impl KvService {
    /// Executes a command.
    pub(crate) async fn execute_command(
        &self,
        CommandRequest { session, args }: CommandRequest,
        caller: Option<SocketAddr>,
    ) -> Result<CommandResponse, Status> {
        if args.is_empty() {
            return Err(invalid("the command has no name"));
        }
        let seed =
            session.as_ref().map_or(0, |request_id| hash64(request_id.seq, &request_id.client_id));
        let command = native_command(seed, &args, &*self.0).map_err(error_reply_status)?;
        if let Some(args) = table::resolve(&args).ok().and_then(|entry| audited_args(entry, &args))
        {
            self.0.local.audit.record(Actor::Grpc(caller), &args);
        }
        let is_read = matches!(
            command,
            NativeCommand::Direct(Parsed::Read(_)) | NativeCommand::KeyspaceRead(_)
        );
        // A write's reply may be the only copy of popped elements, so only its budget bounds it.
        let bytes_max = self.0.local.settings.output_bytes_max.max(MAX_VALUE_BYTES);
        let reply = match command {
            NativeCommand::Direct(Parsed::Write(write)) => self.write(session, write).await?,
            NativeCommand::Direct(Parsed::Read(read)) if self.route_read(&read).is_ok() => {
                self.read(read).await?
            }
            // The read spans groups, so run it as a transaction that locks its keys.
            NativeCommand::Direct(read) => {
                only_reply(self.write(session, scripts::exec(Vec::new(), vec![read])).await?)?
            }
            NativeCommand::KeyspaceRead(read) => self.read_keyspace(read, bytes_max).await?,
            NativeCommand::KeyspaceWrite(write) => only_reply(self.write(session, write).await?)?,
        };
        if let Reply::Error(line) = &reply {
            return Err(invalid(&String::from_utf8_lossy(line)));
        }
        let bytes = reply_bytes(&reply);
        if is_read && bytes > bytes_max {
            let message = format!(
                "the reply has {bytes} bytes, which exceeds the limit of {bytes_max}: \
                 request a smaller range"
            );
            return Err(Failure::not_applied(FailureCode::TooLarge, message).into());
        }
        Ok(CommandResponse {
            reply: Some(reply_to_proto(reply)),
            log_time_ms: self.0.local.log_time().0,
        })
    }

    /// Executes a read that may involve any group.
    async fn read_keyspace(&self, read: Read, reply_bytes_max: usize) -> Result<Reply, Status> {
        let (local, host) = (&self.0.local, &*self.0);
        let client = local.client_id(local.next_connection_id());
        let mut operation =
            KeyspaceRead::new(client, local.settings.entry_bytes_max(), reply_bytes_max);
        let (mut requests, mut in_flight) = (Vec::new(), VecDeque::new());
        let mut reply = operation.start(read, host, &mut requests);
        loop {
            for Request { ticket, to, body } in requests.drain(..) {
                in_flight.push_back((ticket, self.submit(to, body)));
            }
            if let Some(reply) = reply {
                // A failure arrives as an error line, but the client must know that it may retry.
                let answer = Response::Reply(reply).with_logged_failure();
                return Ok(answer_to_reply(answer, local.log_time())?);
            }
            let (ticket, answer) = in_flight.pop_front().ok_or_else(unexpected)?;
            let answer = answer.await.map_err(|_| shutting_down())?;
            reply = operation.on_answer(ticket, answer, host, &mut requests);
        }
    }
}

/// Unwraps the reply of a transaction of one command. Any other reply is that of an aborted
/// transaction, or of an attempt from before the store was sharded.
fn only_reply(reply: Reply) -> Result<Reply, Status> {
    match reply {
        Reply::Array(mut replies) => replies.pop().ok_or_else(unexpected),
        reply => Ok(reply),
    }
}

fn reply_to_proto(reply: Reply) -> CommandReply {
    use command_reply::Reply as Wire;
    let to_list = |replies: Vec<Reply>| CommandReplies {
        replies: replies.into_iter().map(reply_to_proto).collect(),
    };
    let interleave = |pairs: Vec<(Reply, Reply)>| {
        pairs.into_iter().flat_map(|(name, value)| [name, value]).collect()
    };
    let reply = match reply {
        Reply::Nil | Reply::NilArray => None,
        Reply::Ok => Some(Wire::Text("OK".into())),
        Reply::Simple(text) => Some(Wire::Text(text.into())),
        Reply::Status(text)
        | Reply::Bulk(text)
        | Reply::Verbatim(text)
        | Reply::BigNumber(text)
        | Reply::Decimal(text) => Some(Wire::Text(text)),
        Reply::Integer(number) => Some(Wire::Integer(number)),
        Reply::Double(number) => Some(Wire::Number(number)),
        Reply::Boolean(flag) => Some(Wire::Truth(flag)),
        Reply::Array(replies) | Reply::Set(replies) => Some(Wire::List(to_list(replies))),
        Reply::Map(pairs) | Reply::Keyed(pairs) => Some(Wire::Map(to_list(interleave(pairs)))),
        Reply::Pairs(pairs) => {
            let pairs = pairs.into_iter().map(|(name, value)| Reply::Array(vec![name, value]));
            Some(Wire::List(to_list(pairs.collect())))
        }
        Reply::Error(line) => Some(Wire::Error(line)),
    };
    CommandReply { reply }
}
