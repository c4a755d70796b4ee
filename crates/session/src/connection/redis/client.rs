//! The `CLIENT` command.

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::wrong_subcommand;
use kontiki_types::Instant;

use crate::connection::args::{parse_integer, to_lowercase, to_text};
use crate::connection::client::{invalid_name, parse_attribute};
use crate::connection::pipeline::reply_mode::ReplySwitch;
use crate::connection::{Connection, Step, error};
use crate::host::{Host, KillFilter, Pause};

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
    pub(crate) fn client_command(&mut self, args: &[Bytes], host: &dyn Host) -> Step {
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
                self.set_info(&to_lowercase(attribute_name), value, host)
            }
            ("info", []) => {
                self.publish_sizes(args, host);
                Reply::Verbatim(host.client_list(&[self.client.id()], None).into())
            }
            ("list", rest) => {
                self.publish_sizes(args, host);
                client_list(rest, host)
            }
            ("kill", rest) => client_kill(self.client.id(), rest, host),
            ("reply", [mode]) => match ReplySwitch::from_name(mode) {
                Some(switch) if self.queue.reply_mode_mut().switch(switch) => Reply::Ok,
                Some(_) => return Step::Silent,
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
                "on" | "off" => Reply::Ok,
                _ => error("ERR syntax error"),
            },
            ("tracking", [switch, options @ ..]) => {
                self.tracking.configure(switch, options, &mut self.client, host)
            }
            ("trackinginfo", []) => self.tracking.info(self.client.id(), host),
            ("getredir", []) => self.tracking.redirect_reply(),
            ("caching", [value]) => self.tracking.set_caching(value),
            ("unblock", [id, reason @ ..]) if reason.len() <= 1 => unblock(id, reason, host),
            ("pause", [timeout, mode @ ..]) if mode.len() <= 1 => {
                pause(timeout, mode.first(), host)
            }
            ("unpause", []) => {
                host.set_pause(None);
                Reply::Ok
            }
            _ => wrong_subcommand("client", &args[1]),
        };
        Step::Reply(reply)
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
        let Some(value) = parse_attribute(value) else {
            return error(&format!(
                "ERR {attribute_name} cannot contain spaces, newlines or special characters."
            ));
        };
        match attribute_name {
            "lib-name" => {
                self.client.description_mut().library_name = value;
            }
            "lib-ver" => self.client.description_mut().library_version = value,
            _ => return error(&format!("ERR Unrecognized option '{attribute_name}'")),
        }
        self.client.publish_description(host);
        Reply::Ok
    }
}

/// Executes `CLIENT KILL`, in its `addr:port` or its filter form.
fn client_kill(own_id: u64, rest: &[Bytes], host: &dyn Host) -> Reply {
    let mut filter = KillFilter { skip: Some(own_id), ..KillFilter::default() };
    if let [address] = rest {
        filter.address = Some(to_text(address));
        filter.skip = None;
        return match host.client_kill(&filter) {
            0 => error("ERR No such client"),
            _ => Reply::Ok,
        };
    }
    for pair in rest.chunks(2) {
        let [option, value] = pair else { return error("ERR syntax error") };
        let value = to_text(value);
        match to_lowercase(option).as_str() {
            "id" => match value.parse() {
                Ok(id) if id > 0 => filter.id = Some(id),
                _ => return error("ERR client-id should be greater than 0"),
            },
            "addr" => filter.address = Some(value),
            "laddr" => filter.local_address = Some(value),
            "type" => match value.to_ascii_lowercase() {
                kind if KINDS.contains(&kind.as_str()) => {
                    filter.kind = Some(kind);
                }
                _ => return error(&format!("ERR Unknown client type '{value}'")),
            },
            "user" if value == "default" || host.users().get(value.as_bytes()).is_some() => {
                filter.user = Some(value);
            }
            "user" => return error(&format!("ERR No such user '{value}'")),
            "skipme" => match value.to_ascii_lowercase().as_str() {
                "yes" => filter.skip = Some(own_id),
                "no" => filter.skip = None,
                _ => return error("ERR syntax error"),
            },
            _ => return error("ERR syntax error"),
        }
    }
    Reply::Integer(i64::try_from(host.client_kill(&filter)).unwrap_or(i64::MAX))
}

fn client_list(rest: &[Bytes], host: &dyn Host) -> Reply {
    let (mut ids, mut kind_filter) = (Vec::new(), None);
    match rest {
        [] => {}
        [key, kind_arg] if to_lowercase(key) == "type" => match to_lowercase(kind_arg).as_str() {
            kind if KINDS.contains(&kind) => kind_filter = Some(to_lowercase(kind_arg)),
            _ => return error(&format!("ERR Unknown client type '{}'", to_text(kind_arg))),
        },
        [key, list @ ..] if to_lowercase(key) == "id" && !list.is_empty() => {
            for id in list {
                match parse_integer(id) {
                    Some(id) => ids.push(id.cast_unsigned()),
                    None => return error("ERR Invalid client ID"),
                }
            }
        }
        _ => return error("ERR syntax error"),
    }
    Reply::Verbatim(host.client_list(&ids, kind_filter.as_deref()).into())
}

fn pause(timeout: &[u8], mode: Option<&Bytes>, host: &dyn Host) -> Reply {
    let only_writes = match mode.map(|mode| to_lowercase(mode)).as_deref() {
        None | Some("all") => false,
        Some("write") => true,
        Some(_) => return error("ERR CLIENT PAUSE mode must be WRITE or ALL"),
    };
    let Some(millis) = parse_integer(timeout) else {
        return error("ERR timeout is not an integer or out of range");
    };
    let Ok(millis) = u64::try_from(millis) else { return error("ERR timeout is negative") };
    // As in Redis, ignore a pause whose end overflows the clock. Nothing could end it.
    let wall = host.wall_clock().as_millis() as u64;
    if i64::try_from(wall.saturating_add(millis)).is_err() {
        return Reply::Ok;
    }
    let until = Instant(host.now().0.saturating_add(millis.saturating_mul(1000)));
    host.set_pause(Some(Pause { until, only_writes }));
    Reply::Ok
}

fn unblock(id: &[u8], reason: &[Bytes], host: &dyn Host) -> Reply {
    let with_error = match reason {
        [] => false,
        [reason] if to_lowercase(reason) == "timeout" => false,
        [reason] if to_lowercase(reason) == "error" => true,
        _ => return error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
    };
    match parse_integer(id) {
        Some(id) => Reply::Integer(i64::from(host.client_unblock(id.cast_unsigned(), with_error))),
        None => error("ERR value is not an integer or out of range"),
    }
}
