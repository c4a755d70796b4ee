//! `ACL` commands, and the requests for the stored users.
//!
//! Users are stored in a system key, and each node caches them (`AccessControl::users`). A command
//! that needs the current users, such as `AUTH`, first makes a linearizable read, whose answer brings
//! the cache up to date. A change is acknowledged once all groups and reachable nodes have it.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::command::record::RECORD_SLOT;
use kontiki_commands::command::users::{self, Denied, User, Users};
use kontiki_commands::command::{Parsed, Read, wrong_arity};
use kontiki_commands::table::{self, Category};
use kontiki_routing::RoutingTable;
use kontiki_types::{ClusterVersion, GroupId, Slot};
use kontiki_values::Reply;

use crate::connection::Connection;
use crate::connection::args::{parse_integer, to_lowercase, to_text};
use crate::connection::client::auth::requires_password;
use crate::connection::plan::Plan;
use crate::connection::reply::errors::error;
use crate::connection::step::{AwaitingUsers, Continuation, DispatchStep};
use crate::host::Host;

/// The reply to `ACL LOAD`, which starts as that of a Redis without an ACL file.
const NO_ACL_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. Users are \
    replicated, and only ACL SETUSER and ACL DELUSER change them.";

impl Connection {
    /// Caches the users from an answer, and executes the command that was waiting for them.
    pub(crate) fn on_users_reply(
        &mut self,
        AwaitingUsers { args, cache_version: cached, is_write, is_elsewhere }: &AwaitingUsers,
        reply: Reply,
        host: &dyn Host,
    ) -> Reply {
        if *is_elsewhere && matches!(reply, Reply::Array(_)) {
            return self.execute_with_users(args, host);
        }
        // A change is announced to the other nodes even if this one has already read it.
        let known = if *is_write { Arc::default() } else { host.users() };
        let (reply, users) = match users::split_reply_if_changed(reply, &known) {
            Ok(pair) => pair,
            Err(refusal) => {
                if refusal == error(users::UNREADABLE) {
                    host.replace_users(Users::default(), *cached);
                }
                return refusal;
            }
        };
        if let Some(users) = users {
            // The version is not higher if the stored value was replaced, as by a restore.
            if users.version <= host.users().version {
                host.replace_users(users.clone(), *cached);
            }
            host.update_users(users, *is_write);
        }
        if *is_write { reply } else { self.execute_with_users(args, host) }
    }

    fn execute_with_users(&mut self, args: &[Bytes], host: &dyn Host) -> Reply {
        match to_lowercase(&args[0]).as_str() {
            "auth" => self.auth(args, host),
            "hello" => self.hello(args, host),
            _ => self.acl_command(args, host),
        }
    }

    /// Executes an `ACL` subcommand.
    pub(crate) fn acl_command(&self, args: &[Bytes], host: &dyn Host) -> Reply {
        match (to_lowercase(&args[1]).as_str(), args.get(2)) {
            ("cat", None) => {
                let name = |category: Category| bulk(category.word().trim_start_matches('@'));
                Reply::Array(Category::ALL.into_iter().map(name).collect())
            }
            ("cat", Some(category)) => {
                let name = to_lowercase(category);
                let is_known = |known: Category| known.word().trim_start_matches('@') == name;
                if !Category::ALL.into_iter().any(is_known) {
                    return error(&format!("ERR Unknown category '{}'", to_text(category)));
                }
                let words = ["LIST", "FILTERBY", "ACLCAT", &name];
                table::command(&words.map(|word| Bytes::copy_from_slice(word.as_bytes())))
            }
            ("getuser", Some(user)) if user == users::DEFAULT => {
                let flags = ["on"]
                    .into_iter()
                    .chain((!requires_password(host)).then_some("nopass"))
                    .chain(["sanitize-payload"]);
                Reply::Map(vec![
                    (bulk("flags"), Reply::Set(flags.map(bulk).collect())),
                    (bulk("passwords"), Reply::Array(Vec::new())),
                    (bulk("commands"), bulk("+@all")),
                    (bulk("keys"), bulk("~*")),
                    (bulk("channels"), bulk("&*")),
                    (bulk("selectors"), Reply::Array(Vec::new())),
                ])
            }
            ("getuser", Some(user)) => {
                host.users().get(user).map_or(Reply::Nil, |user| user.describe())
            }
            ("list", _) => {
                let open = if requires_password(host) { "" } else { " nopass" };
                let default_user =
                    Bytes::from(format!("user default on{open} sanitize-payload ~* &* +@all"));
                let line = |user: &Arc<User>| {
                    let words = [
                        &[Bytes::from_static(b"user"), user.name.clone()],
                        &user.listed_rules()[..],
                    ];
                    Bytes::from(words.concat().join(&b' '))
                };
                list_users((Bytes::from_static(users::DEFAULT), default_user), host, line)
            }
            ("users", _) => {
                let default_user = Bytes::from_static(users::DEFAULT);
                list_users((default_user.clone(), default_user), host, |user| user.name.clone())
            }
            ("dryrun", Some(user)) => dry_run(user, &args[3..], host),
            ("genpass", bits) => generate_password(bits, host),
            ("log", _) => host.acl_log(args),
            ("load", _) => error(NO_ACL_FILE),
            ("save", _) => Reply::Ok,
            _ => Reply::Bulk(Bytes::copy_from_slice(self.client.user_name())),
        }
    }
}

/// Returns the request for the current users, if a command needs them.
pub(crate) fn request_users(name: &str, args: &[Bytes], host: &dyn Host) -> Option<DispatchStep> {
    let is = |word: &str| args[1].eq_ignore_ascii_case(word.as_bytes());
    let needs_users = match name {
        "auth" => args.len() == 3 && args[1] != users::DEFAULT,
        "hello" => hello_user(args).is_some_and(|user| user != users::DEFAULT),
        "acl" => ["deluser", "dryrun", "getuser", "list", "setuser", "users"].into_iter().any(is),
        _ => false,
    };
    let routing = needs_users.then(|| host.routing_table())?;
    Some(match users::parse_request(args) {
        Ok(mut body) => {
            let is_write = matches!(body, Parsed::Write(_));
            let other_slot = substitute_slot(&routing).filter(|_| !is_write);
            let to = routing.target(other_slot.unwrap_or(RECORD_SLOT));
            if let Some(slot) = other_slot {
                body = Parsed::Read(Read::CountSlots { slots: vec![(slot, slot)] });
            }
            let awaiting = AwaitingUsers {
                args: args.to_vec(),
                cache_version: host.users_version(),
                is_write,
                is_elsewhere: other_slot.is_some(),
            };
            DispatchStep::Request(
                Plan::SingleGroup(body, to),
                Some(Box::new(Continuation::Users(awaiting))),
            )
        }
        Err(refusal) => DispatchStep::Reply(refusal),
    })
}

/// Returns a slot of an available group, if the group of the users' key is not. Every group has the
/// cluster record, so a read from any brings the node's users up to date.
fn substitute_slot(routing: &RoutingTable) -> Option<Slot> {
    let is_available =
        |group: Option<GroupId>| group.is_some_and(|it| routing.group_fault(it).is_none());
    if is_available(routing.owner(RECORD_SLOT))
        || routing.cluster_version() < ClusterVersion::SEVENTH
    {
        return None;
    }
    let mut runs = routing.configuration.as_ref()?.runs();
    runs.find(|(_, _, owner)| is_available(*owner)).map(|(first, ..)| first)
}

fn hello_user(args: &[Bytes]) -> Option<&Bytes> {
    let mut rest = args.get(2..)?;
    while let [option, tail @ ..] = rest {
        rest = match (to_lowercase(option).as_str(), tail) {
            ("auth", [user, _, ..]) => return Some(user),
            ("setname", [_, tail @ ..]) => tail,
            _ => return None,
        };
    }
    None
}

/// Returns one line per user, sorted by name. `default_user` is the name and line of `default`.
fn list_users(
    default_user: (Bytes, Bytes),
    host: &dyn Host,
    line: impl Fn(&Arc<User>) -> Bytes,
) -> Reply {
    let users = host.users();
    let others = users.all().map(|user| (user.name.clone(), line(user)));
    let mut all: Vec<_> = others.chain([default_user]).collect();
    all.sort();
    Reply::Array(all.into_iter().map(|(_, line)| Reply::Bulk(line)).collect())
}

fn dry_run(name: &Bytes, args: &[Bytes], host: &dyn Host) -> Reply {
    let users = host.users();
    let user = users.get(name);
    if user.is_none() && name != users::DEFAULT {
        return error(&format!("ERR User '{}' not found", to_text(name)));
    }
    let entry = match table::resolve(args) {
        Ok(entry) => entry,
        Err(_) => match table::lookup(&args[0]) {
            Some(entry) if entry.subcommands.is_empty() => return wrong_arity(entry.name),
            _ => return error(&format!("ERR Command '{}' not found", to_text(&args[0]))),
        },
    };
    let object = |index: usize| args.get(index).map(|object| to_text(object)).unwrap_or_default();
    let action = match user.map_or(Ok(()), |user| user.check(entry, args)) {
        Ok(()) => return Reply::Ok,
        Err(Denied::Command) => format!("run the '{}' command", entry.name),
        Err(Denied::Option(option)) => format!("use the '{option}' option"),
        Err(Denied::Key(index)) => format!("access the '{}' key", object(index)),
        Err(Denied::Channel(index)) => format!("access the '{}' channel", object(index)),
    };
    bulk(&format!("User {} has no permissions to {action}", to_text(name)))
}

/// Generates a random password of `bits` bits, 256 by default.
fn generate_password(bits: Option<&Bytes>, host: &dyn Host) -> Reply {
    const BITS_MAX: i64 = 4096;
    let Some(bits) = bits.map_or(Some(256), |bits| parse_integer(bits)) else {
        return error("ERR value is not an integer or out of range");
    };
    if !(1..=BITS_MAX).contains(&bits) {
        return error(&format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive \
             number up to {BITS_MAX}"
        ));
    }
    let digits = (bits as usize).div_ceil(4);
    let numbers = (0..digits.div_ceil(16)).map(|_| Some(format!("{:016x}", host.secure_random()?)));
    match numbers.collect::<Option<String>>() {
        Some(numbers) => bulk(&numbers[..digits]),
        None => error("ERR the system has no random numbers"),
    }
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()))
}
