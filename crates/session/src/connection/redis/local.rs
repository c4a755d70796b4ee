//! Connection and server commands, which touch neither data nor the log.

use bytes::Bytes;
use kontiki_kv::command::{users, wrong_arity};
use kontiki_kv::{Reply, table};
use kontiki_resp::Protocol;
use kontiki_types::DATABASES;

use super::acl::asks_for_users;
use super::client::{attribute, bad_name};
use crate::connection::cluster;
use crate::connection::pubsub::subscriber::{DeferredAction, Subscribed, pubsub};
use crate::connection::route::ClusterState;
use crate::connection::{Connection, HeldCommand, Step, error};
use crate::host::Host;
use crate::subscriptions::Topic;

impl Connection {
    pub(crate) fn local(&mut self, name: &str, args: &[Bytes], host: &dyn Host) -> Step {
        if let Some(refusal) = cluster::refusal(name, host) {
            return Step::Reply(refusal);
        }
        // Every command with subcommands supports `HELP`.
        if let Some(sub) = args.get(1).filter(|sub| sub.eq_ignore_ascii_case(b"help"))
            && let Some(entry) = table::lookup(&args[0])
            && entry.subcommand(sub).is_some()
        {
            return Step::Reply(table::help(entry));
        }
        if let Some(step) = asks_for_users(name, args) {
            return step;
        }
        let reply = match name {
            "ping" if self.is_listening() && args.len() <= 2 => {
                let text = args.get(1).cloned().unwrap_or_default();
                Reply::Array(vec![Reply::Bulk(Bytes::from_static(b"pong")), Reply::Bulk(text)])
            }
            "ping" => match args {
                [_] => Reply::Simple("PONG"),
                [_, text] => Reply::Bulk(text.clone()),
                _ => wrong_arity("ping"),
            },
            "acl" => self.acl(args, host),
            "echo" => Reply::Bulk(args[1].clone()),
            "select" => self.select(&args[1]),
            "auth" => self.auth(args, host),
            "hello" => self.hello(args, host),
            "monitor" => return self.monitor(),
            "quit" => {
                self.closing = true;
                Reply::Ok
            }
            "reset" => return self.reset(host),
            "subscribe" | "psubscribe" | "ssubscribe" | "unsubscribe" | "punsubscribe"
            | "sunsubscribe" => return self.subscribe(name, &args[1..]),
            "publish" => return self.publish(Topic::Channel, &args[1], &args[2]),
            "spublish" => return self.publish(Topic::Shard, &args[1], &args[2]),
            "pubsub" => pubsub(args, host),
            "client" => return self.client_command(args, host),
            "cluster" => return self.cluster_command(args, host),
            "asking" => {
                self.cluster_state.is_asking = true;
                Reply::Ok
            }
            "readonly" => self.readonly(host),
            "readwrite" => {
                self.set_readonly(false, host);
                Reply::Ok
            }
            "command" => table::command(&args[1..]),
            "config" => config(args, host),
            "info" => {
                let sections: Vec<String> = args[1..].iter().map(|arg| lower(arg)).collect();
                Reply::Verbatim(host.info(self.reported_mode(host), &sections).into())
            }
            "latency" | "slowlog" => host.latency_command(args),
            "memory" => memory(&args[1]),
            "module" => Reply::Array(Vec::new()),
            "role" => {
                let master = Reply::Bulk(Bytes::from_static(b"master"));
                Reply::Array(vec![master, Reply::Integer(0), Reply::Array(Vec::new())])
            }
            "save" => Reply::Ok,
            "bgsave" => match args {
                [_] => Reply::Simple("Background saving started"),
                [_, option] if lower(option) == "schedule" => {
                    Reply::Simple("Background saving started")
                }
                _ => error("ERR syntax error"),
            },
            "bgrewriteaof" => Reply::Simple("Background append only file rewriting started"),
            "lastsave" => {
                Reply::Integer(i64::try_from(host.wall_clock().as_secs()).unwrap_or(i64::MAX))
            }
            "shutdown" => shutdown(&args[1..]),
            "time" => {
                let now = host.wall_clock();
                let part = |number: u64| Reply::Bulk(number.to_string().into());
                Reply::Array(vec![part(now.as_secs()), part(u64::from(now.subsec_micros()))])
            }
            "wait" => match (integer(&args[1]), integer(&args[2])) {
                (Some(_), Some(0..)) => {
                    let replicas = i64::try_from(self.replicas(host)).unwrap_or(i64::MAX);
                    return Step::Hold(HeldCommand::Wait(replicas));
                }
                (Some(_), Some(_)) => error("ERR timeout is negative"),
                (None, _) => error("ERR value is not an integer or out of range"),
                (_, None) => error("ERR timeout is not an integer or out of range"),
            },
            _ => error("ERR unknown command"),
        };
        Step::Reply(reply)
    }

    pub(crate) fn select(&mut self, database: &[u8]) -> Reply {
        let Some(number) = integer(database) else {
            return error("ERR value is not an integer or out of range");
        };
        match u8::try_from(number).ok().filter(|number| *number < DATABASES) {
            Some(database) => {
                self.database = database;
                self.description.database = database;
                Reply::Ok
            }
            None => error("ERR DB index is out of range"),
        }
    }

    pub(crate) fn auth(&mut self, args: &[Bytes], host: &dyn Host) -> Reply {
        let (user, password): (&[u8], &[u8]) = match args {
            [_, password] => (b"default", password),
            [_, user, password] => (user, password),
            _ => return error("ERR syntax error"),
        };
        if let [_, user, password] = args
            && user != users::DEFAULT
        {
            return match self.log_in(user, password, host) {
                true => {
                    self.authenticated = true;
                    Reply::Ok
                }
                false => wrong_password(),
            };
        }
        match host.authenticate(user, password) {
            None if args.len() == 2 => error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ),
            // Without a password the default user accepts any, as Redis' `nopass` does.
            None | Some(true) => {
                self.authenticated = true;
                self.set_user(None, host);
                Reply::Ok
            }
            Some(false) => wrong_password(),
        }
    }

    /// Executes `HELLO [protover [AUTH user password] [SETNAME name]]`.
    pub(crate) fn hello(&mut self, args: &[Bytes], host: &dyn Host) -> Reply {
        let mut protocol = self.protocol;
        let mut name = None;
        let mut authenticated = self.authenticated;
        if let Some(version) = args.get(1) {
            protocol = match integer(version) {
                Some(2) => Protocol::Resp2,
                Some(3) => Protocol::Resp3,
                Some(_) => return error("NOPROTO unsupported protocol version"),
                None => {
                    return error("ERR Protocol version is not an integer or out of range");
                }
            };
            let mut rest = &args[2..];
            while let Some((option, tail)) = rest.split_first() {
                match (lower(option).as_str(), tail) {
                    ("auth", [user, password, tail @ ..]) => {
                        let is_right = match host.authenticate(user, password) {
                            _ if user != users::DEFAULT => self.log_in(user, password, host),
                            None | Some(true) => {
                                self.set_user(None, host);
                                true
                            }
                            Some(false) => false,
                        };
                        if !is_right {
                            return wrong_password();
                        }
                        authenticated = true;
                        rest = tail;
                    }
                    ("setname", [given, tail @ ..]) => {
                        match attribute(given) {
                            Some(given) => name = Some(given),
                            None => return bad_name(),
                        }
                        rest = tail;
                    }
                    _ => {
                        return error(&format!(
                            "ERR Syntax error in HELLO option '{}'",
                            String::from_utf8_lossy(option)
                        ));
                    }
                }
            }
        }
        if !authenticated {
            return error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
                 HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client \
                 and select the RESP protocol version at the same time",
            );
        }
        self.authenticated = true;
        self.protocol = protocol;
        self.description.protocol = number(protocol);
        if let Some(name) = name {
            self.description.name = name;
        }
        host.update_client(self.id, &self.description);
        let bulk = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
        Reply::Map(vec![
            (bulk("server"), bulk("redis")),
            (bulk("version"), bulk(COMPATIBLE_WITH)),
            (bulk("proto"), Reply::Integer(i64::from(number(protocol)))),
            (bulk("id"), Reply::Integer(self.id.cast_signed())),
            (bulk("mode"), bulk(self.reported_mode(host).name())),
            (bulk("role"), bulk("master")),
            (bulk("modules"), Reply::Array(Vec::new())),
        ])
    }

    fn reset(&mut self, host: &dyn Host) -> Step {
        self.forget_transaction();
        self.end_tracking(host);
        self.subscribed = Subscribed::default();
        self.description.subscriptions = [0; 3];
        self.cluster_state = ClusterState::default();
        self.protocol = Protocol::Resp2;
        self.reply_state.reset();
        self.authenticated = host.authenticate(b"default", b"").is_none();
        self.set_user(None, host);
        self.description.protocol = 2;
        self.description.name.clear();
        self.description.is_readonly = false;
        self.description.is_kept = false;
        if std::mem::take(&mut self.description.is_monitor) {
            host.set_monitor(self.id, false);
        }
        self.database = 0;
        self.description.database = 0;
        host.update_client(self.id, &self.description);
        Step::Turn(DeferredAction::Reset)
    }
}

/// The Redis version whose commands and error messages Kontiki follows.
pub const COMPATIBLE_WITH: &str = "7.0.15";

fn config(args: &[Bytes], host: &dyn Host) -> Reply {
    match (lower(&args[1]).as_str(), &args[2..]) {
        ("get", patterns) => Reply::Map(
            host.config_get(patterns)
                .into_iter()
                .map(|(name, value)| (Reply::Bulk(name.into()), Reply::Bulk(value.into())))
                .collect(),
        ),
        ("set", pairs) => {
            let mut changes = Vec::with_capacity(pairs.len() / 2);
            for pair in pairs.chunks(2) {
                let [name, value] = pair else { return error("ERR syntax error") };
                changes.push((lower(name), value.clone()));
            }
            match host.config_set(&changes) {
                Ok(()) => Reply::Ok,
                Err(reason) => error(&format!("ERR {reason}")),
            }
        }
        ("resetstat", []) => {
            host.reset_statistics();
            Reply::Ok
        }
        _ => error("ERR The server is running without a config file"),
    }
}

fn memory(subcommand: &[u8]) -> Reply {
    match lower(subcommand).as_str() {
        "purge" => Reply::Ok,
        _ => Reply::Verbatim(Bytes::from_static(MEMORY_DOCTOR.as_bytes())),
    }
}

const MEMORY_DOCTOR: &str =
    "The metrics of this node say which part of it takes how much memory.\n";

/// Rejects `SHUTDOWN`. A node is stopped only by a signal.
fn shutdown(options: &[Bytes]) -> Reply {
    let options: Vec<String> = options.iter().map(|option| lower(option)).collect();
    let is_known =
        |option: &String| matches!(option.as_str(), "nosave" | "save" | "now" | "force" | "abort");
    match options.as_slice() {
        [abort] if abort == "abort" => error("ERR No shutdown in progress."),
        options if options.iter().all(is_known) => {
            error("ERR a node does not end by a command: send SIGTERM to its process")
        }
        _ => error("ERR syntax error"),
    }
}

fn wrong_password() -> Reply {
    error("WRONGPASS invalid username-password pair or user is disabled.")
}

pub(crate) fn unknown_subcommand(sub: &[u8], command: &str) -> Reply {
    let sub = String::from_utf8_lossy(&sub[..sub.len().min(128)]).into_owned();
    error(&format!("ERR unknown subcommand '{sub}'. Try {command} HELP."))
}

pub(crate) fn integer(bytes: &[u8]) -> Option<i64> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(crate) fn lower(bytes: &[u8]) -> String {
    text(bytes).to_ascii_lowercase()
}

fn number(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    }
}
