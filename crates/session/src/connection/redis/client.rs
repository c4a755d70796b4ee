//! The `CLIENT` command.

use bytes::Bytes;
use kontiki_commands::command::wrong_subcommand;
use kontiki_values::Reply;

use crate::cluster_view::ClientCommand;
use crate::connection::Connection;
use crate::connection::args::{parse_integer, to_lowercase, to_text};
use crate::connection::client::{invalid_name, parse_attribute};
use crate::connection::peer_calls::with_view;
use crate::connection::pubsub::tracking::redirect_target;
use crate::connection::queue::mode::ReplySwitch;
use crate::connection::reply::errors::error;
use crate::connection::step::DispatchStep;
use crate::host::{Host, KillFilter};

/// Returns the size of a command in RESP.
fn request_bytes(args: &[Bytes]) -> usize {
    // The type byte, the digits and CRLF.
    let header = |number: usize| number.to_string().len() + 3;
    let bytes = |arg: &Bytes| header(arg.len()) + arg.len() + 2;
    header(args.len()) + args.iter().map(bytes).sum::<usize>()
}

/// The valid client types. Subscribers are `pubsub`, and all other clients `normal`.
const KINDS: [&str; 5] = ["normal", "master", "pubsub", "replica", "slave"];

impl Connection {
    pub(crate) fn client_command(&mut self, args: &[Bytes], host: &dyn Host) -> DispatchStep {
        match parse_client_command(self.client.id(), args, host) {
            Some(Ok(command)) => {
                return DispatchStep::Reply(self.execute_merged(&command, args, host));
            }
            Some(Err(refusal)) => return DispatchStep::Reply(refusal),
            None => {}
        }
        let sub = to_lowercase(&args[1]);
        let reply = match (sub.as_str(), &args[2..]) {
            ("id", []) => Reply::Integer(self.client.id().cast_signed()),
            ("getname", []) => match self.client.description().name.as_str() {
                "" => Reply::Nil,
                name => Reply::Bulk(name.to_owned().into()),
            },
            ("setname", [name]) => match parse_attribute(name) {
                Some(name) => {
                    self.client.description_mut().name = name;
                    self.client.publish_description(host);
                    Reply::Ok
                }
                None => invalid_name(),
            },
            ("setinfo", [attribute_name, value]) => {
                self.set_info(&to_text(attribute_name), value, host)
            }
            ("info", []) => {
                self.publish_sizes(args, host);
                Reply::Verbatim(host.client_list(&[self.client.id()], None).into())
            }
            ("reply", [mode]) => match ReplySwitch::from_name(mode) {
                Some(switch) if self.queue.reply_mode_mut().switch(switch) => Reply::Ok,
                Some(_) => return DispatchStep::Silent,
                None => error("ERR syntax error"),
            },
            ("no-evict", [switch]) => match to_lowercase(switch).as_str() {
                word @ ("on" | "off") => {
                    self.client.description_mut().is_kept = word == "on";
                    self.client.publish_description(host);
                    Reply::Ok
                }
                _ => error("ERR syntax error"),
            },
            ("no-touch", [switch]) => match to_lowercase(switch).as_str() {
                word @ ("on" | "off") => {
                    self.client.set_no_touch(word == "on", host);
                    Reply::Ok
                }
                _ => error("ERR syntax error"),
            },
            ("tracking", [switch, options @ ..]) => {
                self.tracking.configure(switch, options, false, &mut self.client, host)
            }
            ("trackinginfo", []) => self.tracking.info(self.client.id(), host),
            ("getredir", []) => self.tracking.redirect_reply(),
            ("caching", [value]) => self.tracking.set_caching(value),
            _ => wrong_subcommand("client", &args[1]),
        };
        DispatchStep::Reply(reply)
    }

    /// Executes a command on this node, and merges in the other nodes' outcome.
    fn execute_merged(
        &mut self,
        command: &ClientCommand,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Reply {
        if let ClientCommand::List { .. } = command {
            self.publish_sizes(args, host);
        }
        let mut remote = self.broadcast.take_outcome(command);
        if let ClientCommand::Redirect(target) = *command
            && with_view(host, |view| view.is_remote_target(target)) != Some(true)
        {
            // The target may have closed since its node responded.
            remote.count = 0;
        }
        let mut outcome = command.execute(host, host.now());
        outcome.merge(remote);
        match command {
            ClientCommand::List { .. } => Reply::Verbatim(outcome.lists.concat().into()),
            // The old form, with only an address.
            ClientCommand::Kill { .. } if args.len() == 3 => match outcome.count {
                0 => error("ERR No such client"),
                _ => Reply::Ok,
            },
            ClientCommand::Kill { .. } | ClientCommand::Unblock { .. } => {
                Reply::Integer(outcome.count.cast_signed())
            }
            ClientCommand::Pause { .. } | ClientCommand::Unpause => Reply::Ok,
            ClientCommand::Redirect(_) => {
                let has_target = outcome.count > 0;
                self.tracking.configure(&args[2], &args[3..], has_target, &mut self.client, host)
            }
        }
    }

    /// Publishes the connection's attributes, including the sizes of the current command.
    fn publish_sizes(&mut self, args: &[Bytes], host: &dyn Host) {
        let description = self.client.description_mut();
        description.argument_bytes = args.iter().map(Bytes::len).sum();
        description.request_bytes = request_bytes(args);
        self.client.publish_description(host);
        let description = self.client.description_mut();
        (description.argument_bytes, description.request_bytes) = (0, 0);
    }

    fn set_info(&mut self, attribute_name: &str, value: &[u8], host: &dyn Host) -> Reply {
        let description = self.client.description_mut();
        let attribute = match attribute_name.to_ascii_lowercase().as_str() {
            "lib-name" => &mut description.library_name,
            "lib-ver" => &mut description.library_version,
            _ => return error(&format!("ERR Unrecognized option '{attribute_name}'")),
        };
        let Some(value) = parse_attribute(value) else {
            return error(&format!(
                "ERR {attribute_name} cannot contain spaces, newlines or special characters."
            ));
        };
        *attribute = value;
        self.client.publish_description(host);
        Reply::Ok
    }
}

/// Parses a `CLIENT` command of the connection `own_id`. Returns `None` unless it concerns other
/// connections.
pub(super) fn parse_client_command(
    own_id: u64,
    args: &[Bytes],
    host: &dyn Host,
) -> Option<Result<ClientCommand, Reply>> {
    Some(match (to_lowercase(&args[1]).as_str(), &args[2..]) {
        ("list", rest) => parse_list(rest),
        ("kill", rest) => parse_kill(own_id, rest, host),
        ("unblock", [id, reason @ ..]) if reason.len() <= 1 => parse_unblock(id, reason),
        ("pause", [timeout, mode @ ..]) if mode.len() <= 1 => {
            parse_pause(timeout, mode.first(), host)
        }
        ("unpause", []) => Ok(ClientCommand::Unpause),
        ("tracking", [_, options @ ..]) => Ok(ClientCommand::Redirect(redirect_target(options)?)),
        _ => return None,
    })
}

/// Parses `CLIENT KILL`, in its `addr:port` or its filter form.
fn parse_kill(own_id: u64, rest: &[Bytes], host: &dyn Host) -> Result<ClientCommand, Reply> {
    let mut filter = KillFilter { skip: Some(own_id), ..KillFilter::default() };
    let mut age_seconds = 0;
    if let [address] = rest {
        filter.address = Some(to_text(address));
        filter.skip = None;
        return Ok(ClientCommand::Kill { filter, age_seconds });
    }
    for pair in rest.chunks(2) {
        let [option, value] = pair else { return Err(error("ERR syntax error")) };
        let value = to_text(value);
        match to_lowercase(option).as_str() {
            "id" => match value.parse() {
                Ok(id) if id > 0 => filter.id = Some(id),
                _ => return Err(error("ERR client-id should be greater than 0")),
            },
            "maxage" => match parse_integer(value.as_bytes()) {
                Some(age @ 1..) => age_seconds = age.unsigned_abs(),
                Some(_) => return Err(error("ERR maxage should be greater than 0")),
                None => return Err(error("ERR maxage is not an integer or out of range")),
            },
            "addr" => filter.address = Some(value),
            "laddr" => filter.local_address = Some(value),
            "type" => match value.to_ascii_lowercase() {
                kind if KINDS.contains(&kind.as_str()) => {
                    filter.kind = Some(kind);
                }
                _ => return Err(error(&format!("ERR Unknown client type '{value}'"))),
            },
            "user" if value == "default" || host.users().get(value.as_bytes()).is_some() => {
                filter.user = Some(value);
            }
            "user" => return Err(error(&format!("ERR No such user '{value}'"))),
            "skipme" => match value.to_ascii_lowercase().as_str() {
                "yes" => filter.skip = Some(own_id),
                "no" => filter.skip = None,
                _ => return Err(error("ERR syntax error")),
            },
            _ => return Err(error("ERR syntax error")),
        }
    }
    Ok(ClientCommand::Kill { filter, age_seconds })
}

fn parse_list(rest: &[Bytes]) -> Result<ClientCommand, Reply> {
    let (mut ids, mut kind_filter) = (Vec::new(), None);
    match rest {
        [] => {}
        [key, kind_arg] if to_lowercase(key) == "type" => match to_lowercase(kind_arg).as_str() {
            kind if KINDS.contains(&kind) => kind_filter = Some(to_lowercase(kind_arg)),
            _ => return Err(error(&format!("ERR Unknown client type '{}'", to_text(kind_arg)))),
        },
        [key, list @ ..] if to_lowercase(key) == "id" && !list.is_empty() => {
            for id in list {
                match parse_integer(id) {
                    Some(id) => ids.push(id.cast_unsigned()),
                    None => return Err(error("ERR Invalid client ID")),
                }
            }
        }
        _ => return Err(error("ERR syntax error")),
    }
    Ok(ClientCommand::List { ids, kind: kind_filter.map(Bytes::from) })
}

fn parse_pause(
    timeout: &[u8],
    mode: Option<&Bytes>,
    host: &dyn Host,
) -> Result<ClientCommand, Reply> {
    let only_writes = match mode.map(|mode| to_lowercase(mode)).as_deref() {
        None | Some("all") => false,
        Some("write") => true,
        Some(_) => return Err(error("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let Some(millis) = parse_integer(timeout) else {
        return Err(error("ERR timeout is not an integer or out of range"));
    };
    let Ok(millis) = u64::try_from(millis) else { return Err(error("ERR timeout is negative")) };
    let wall = host.wall_clock().as_millis() as u64;
    if i64::try_from(wall.saturating_add(millis)).is_err() {
        return Err(error("ERR timeout is out of range"));
    }
    Ok(ClientCommand::Pause { millis, only_writes })
}

fn parse_unblock(id: &[u8], reason: &[Bytes]) -> Result<ClientCommand, Reply> {
    let with_error = match reason {
        [] => false,
        [reason] if to_lowercase(reason) == "timeout" => false,
        [reason] if to_lowercase(reason) == "error" => true,
        _ => return Err(error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    match parse_integer(id) {
        Some(id) => Ok(ClientCommand::Unblock { id: id.cast_unsigned(), with_error }),
        None => Err(error("ERR value is not an integer or out of range")),
    }
}
