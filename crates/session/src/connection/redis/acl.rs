//! `ACL` commands and authentication.
//!
//! Users are stored in a system key, and each node caches them (`AccessControl::users`). A command that
//! needs the current users, such as `AUTH`, reads them first, and the answer to a change includes
//! them too. A change thus takes effect immediately on the node that made it, and on other nodes as
//! soon as they are notified.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::users::{self, Denied, User, Users};
use kontiki_kv::command::{Parsed, wrong_arity};
use kontiki_kv::table::{self, Category, Entry};
use kontiki_types::Seq;

use super::local::{integer, lower, text};
use crate::connection::pipeline::order::OrderScope;
use crate::connection::{CommandState, Connection, HeldCommand, Step, error, reply_of};
use crate::host::{Host, Refused};
use crate::types::{Answer, Ask, FIRST_GROUP, Target};

/// A command that must read or modify the stored users first.
#[derive(Debug)]
pub(crate) struct UsersCommand {
    args: Vec<Bytes>,
    ask: Parsed,
}

/// A command whose request for the users is in flight.
#[derive(Debug)]
pub(crate) struct AwaitingUsers {
    args: Vec<Bytes>,
    /// `AccessControl::users_version` when the request was sent.
    cached: u64,
}

/// The authenticated user, if it is not `default`.
#[derive(Debug)]
pub(crate) struct Login {
    user: Arc<User>,
    /// `AccessControl::users_version` before the user was last looked up; `None` until the first command.
    version: Option<u64>,
}

impl Connection {
    /// Submits a read or a modification of the stored users.
    pub(crate) fn submit_users(
        &mut self,
        about: UsersCommand,
        host: &dyn Host,
    ) -> Result<(CommandState, Target, Ask), Reply> {
        let UsersCommand { args, ask } = about;
        let ask = host.routing_table().admit(ask)?;
        let to = match host.routing_table().is_sharded() {
            true => Target::Slot(ask.slot().unwrap_or_default()),
            false => Target::Group(FIRST_GROUP),
        };
        let reach = self.reach_in_log(&ask, to);
        let waiting = AwaitingUsers { args, cached: host.users_version() };
        Ok(match ask {
            Parsed::Read(read) => {
                self.traffic.read_begins(reach);
                (CommandState::Users(waiting, reach, None), to, Ask::Read(read))
            }
            Parsed::Write(write) => {
                let write = self.number_in_order(&write, reach, to, host)?;
                (CommandState::Users(waiting, reach, Some(write.seq)), to, Ask::Write(write))
            }
        })
    }

    /// Caches the users from an answer, and executes the command that was waiting for them.
    pub(crate) fn on_users_answer(
        &mut self,
        AwaitingUsers { args, cached }: &AwaitingUsers,
        (reach, changes): (OrderScope, Option<Seq>),
        answer: Answer,
        host: &dyn Host,
    ) -> Reply {
        match changes {
            None => self.traffic.read_ends(reach),
            Some(seq) => {
                self.traffic.write_ends(reach);
                self.sequence.answered(seq);
            }
        }
        // A change is announced to the other nodes even if this one has already read it.
        let known = if changes.is_some() { Arc::default() } else { host.users() };
        let (reply, users) = match users::answered_if_changed(reply_of(answer), &known) {
            Ok(both) => both,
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
            host.update_users(users, changes.is_some());
        }
        if changes.is_some() {
            return reply;
        }
        match lower(&args[0]).as_str() {
            "auth" => self.auth(args, host),
            "hello" => self.hello(args, host),
            _ => self.acl(args, host),
        }
    }

    /// Authenticates as `name`. Returns whether the password is valid.
    pub(crate) fn log_in(&mut self, name: &Bytes, password: &[u8], host: &dyn Host) -> bool {
        if let Some(user) = host.users().get(name).filter(|user| user.accepts(password)) {
            self.set_user(Some(Arc::clone(user)), host);
            return true;
        }
        self.was_refused(("auth", Bytes::from_static(b"AUTH"), name.clone()), host);
        false
    }

    /// Sets the connection's user. `None` means `default`.
    pub(crate) fn set_user(&mut self, user: Option<Arc<User>>, host: &dyn Host) {
        let name = user.as_ref().map(|user| text(&user.name)).unwrap_or_default();
        let is_other = name != self.description.user;
        self.login = user.map(|user| Login { user, version: None });
        if is_other {
            self.description.user = name;
            host.update_client(self.id, &self.description);
        }
    }

    fn name(&self) -> &[u8] {
        self.login.as_ref().map_or(users::DEFAULT, |login| &login.user.name)
    }

    /// Checks a request against the user's ACL rules. Returns the error if it is denied.
    pub(crate) fn check_acl(
        &mut self,
        entry: &Entry,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Option<Reply> {
        let login = self.login.as_mut()?;
        let version = Some(host.users_version());
        if login.version != version {
            login.version = version;
            match host.users().get(&login.user.name) {
                Some(user) => login.user = Arc::clone(user),
                None => {
                    self.closing = true;
                    return Some(error("NOAUTH the user was deleted"));
                }
            }
        }
        let denied = login.user.check(entry, args).err()?;
        Some(self.deny(denied, entry, args, host))
    }

    /// Returns the logged-in user with its rules as of the last command; `None` for `default`.
    pub(crate) fn user(&self) -> Option<&Arc<User>> {
        self.login.as_ref().map(|login| &login.user)
    }

    /// Records a denied request in the ACL log, and returns its error.
    pub(crate) fn deny(
        &self,
        denied: Denied,
        entry: &Entry,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Reply {
        let user = Bytes::copy_from_slice(self.name());
        let object = |place: usize| args.get(place).cloned().unwrap_or_default();
        let (reason, object, line) = match denied {
            Denied::Command => {
                let name = entry.name;
                let line =
                    format!("NOPERM this user has no permissions to run the '{name}' command");
                ("command", Bytes::from_static(name.as_bytes()), line)
            }
            Denied::Option(option) => {
                let line = format!(
                    "ERR {option} option of SORT denied due to insufficient ACL permissions"
                );
                return error(&line);
            }
            Denied::Key(place) => ("key", object(place), no_access("keys")),
            Denied::Channel(place) => ("channel", object(place), no_access("channels")),
        };
        self.was_refused((reason, object, user), host);
        error(&line)
    }

    fn was_refused(&self, (reason, object, user): (&'static str, Bytes, Bytes), host: &dyn Host) {
        let context = if self.transaction.is_some() { "multi" } else { "toplevel" };
        host.log_denial(Refused { reason, context, object, user, connection: self.id });
    }

    /// Attaches the user's ACL rules to a command, so that its scripts are restricted by them.
    pub(crate) fn as_user(&self, command: Parsed) -> Parsed {
        match &self.login {
            Some(login) => users::by(&login.user, command),
            None => command,
        }
    }

    /// Executes an `ACL` subcommand.
    pub(crate) fn acl(&mut self, args: &[Bytes], host: &dyn Host) -> Reply {
        match (lower(&args[1]).as_str(), args.get(2)) {
            ("cat", None) => {
                let name = |category: Category| bulk(category.word().trim_start_matches('@'));
                Reply::Array(Category::ALL.into_iter().map(name).collect())
            }
            ("cat", Some(category)) => {
                let name = lower(category);
                let is_known = |known: Category| known.word().trim_start_matches('@') == name;
                if !Category::ALL.into_iter().any(is_known) {
                    return error(&format!("ERR Unknown category '{}'", text(category)));
                }
                let words = ["LIST", "FILTERBY", "ACLCAT", &name];
                table::command(&words.map(|word| Bytes::copy_from_slice(word.as_bytes())))
            }
            ("getuser", Some(user)) if user == users::DEFAULT => {
                let flags = ["on"].into_iter().chain(is_open(host).then_some("nopass"));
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
                host.users().get(user).map_or(Reply::Nil, |user| user.shown())
            }
            ("list", _) => {
                let open = if is_open(host) { " nopass" } else { "" };
                let own = Bytes::from(format!("user default on{open} ~* &* +@all"));
                let line = |user: &Arc<User>| {
                    let words =
                        [&[Bytes::from_static(b"user"), user.name.clone()], &user.words()[..]];
                    Bytes::from(words.concat().join(&b' '))
                };
                listed((Bytes::from_static(users::DEFAULT), own), host, line)
            }
            ("users", _) => {
                let own = Bytes::from_static(users::DEFAULT);
                listed((own.clone(), own), host, |user| user.name.clone())
            }
            ("dryrun", Some(user)) => dry_run(user, &args[3..], host),
            ("genpass", bits) => generated(bits, host),
            ("log", _) => host.acl_log(args),
            ("load" | "save", _) => Reply::Ok,
            _ => Reply::Bulk(Bytes::copy_from_slice(self.name())),
        }
    }
}

/// Holds a command back if it needs the current users.
pub(crate) fn asks_for_users(name: &str, args: &[Bytes]) -> Option<Step> {
    let is = |word: &str| args[1].eq_ignore_ascii_case(word.as_bytes());
    let needs_them = match name {
        "auth" => args.len() == 3 && args[1] != users::DEFAULT,
        "hello" => user_of_hello(args).is_some_and(|user| user != users::DEFAULT),
        "acl" => ["deluser", "dryrun", "getuser", "list", "setuser", "users"].into_iter().any(is),
        _ => false,
    };
    needs_them.then(|| match users::question(args) {
        Ok(ask) => Step::Hold(HeldCommand::Users(UsersCommand { args: args.to_vec(), ask })),
        Err(refusal) => Step::Reply(refusal),
    })
}

fn user_of_hello(args: &[Bytes]) -> Option<&Bytes> {
    let mut rest = args.get(2..)?;
    while let [option, tail @ ..] = rest {
        rest = match (lower(option).as_str(), tail) {
            ("auth", [user, _, ..]) => return Some(user),
            ("setname", [_, tail @ ..]) => tail,
            _ => return None,
        };
    }
    None
}

fn no_access(what: &str) -> String {
    format!("NOPERM this user has no permissions to access one of the {what} used as arguments")
}

/// Returns one line per user, sorted by name. `own` is the name and line of `default`.
fn listed(own: (Bytes, Bytes), host: &dyn Host, line: impl Fn(&Arc<User>) -> Bytes) -> Reply {
    let users = host.users();
    let others = users.all().map(|user| (user.name.clone(), line(user)));
    let mut all: Vec<_> = others.chain([own]).collect();
    all.sort();
    Reply::Array(all.into_iter().map(|(_, line)| Reply::Bulk(line)).collect())
}

fn dry_run(name: &Bytes, args: &[Bytes], host: &dyn Host) -> Reply {
    let users = host.users();
    let user = users.get(name);
    if user.is_none() && name != users::DEFAULT {
        return error(&format!("ERR User '{}' not found", text(name)));
    }
    let entry = match table::resolve(args) {
        Ok(entry) => entry,
        Err(_) => match table::lookup(&args[0]) {
            Some(entry) if entry.subcommands.is_empty() => return wrong_arity(entry.name),
            _ => return error(&format!("ERR Command '{}' not found", text(&args[0]))),
        },
    };
    let object = |place: usize| args.get(place).map(|object| text(object)).unwrap_or_default();
    let why = match user.map_or(Ok(()), |user| user.check(entry, args)) {
        Ok(()) => return Reply::Ok,
        Err(Denied::Command) => format!("run the '{}' command", entry.name),
        Err(Denied::Option(option)) => format!("use the '{option}' option"),
        Err(Denied::Key(place)) => format!("access the '{}' key", object(place)),
        Err(Denied::Channel(place)) => format!("access the '{}' channel", object(place)),
    };
    bulk(&format!("This user has no permissions to {why}"))
}

/// Generates a random password of `bits` bits, 256 by default.
fn generated(bits: Option<&Bytes>, host: &dyn Host) -> Reply {
    const BITS_MAX: i64 = 4096;
    let Some(bits) = bits.map_or(Some(256), |bits| integer(bits)) else {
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

/// Returns whether `default` accepts any password.
fn is_open(host: &dyn Host) -> bool {
    host.authenticate(users::DEFAULT, b"").is_none()
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()))
}
