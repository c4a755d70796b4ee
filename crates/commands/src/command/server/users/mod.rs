//! Replicated ACL users and their permissions.
//!
//! All users are stored under one key in the system database, like the function libraries. They are
//! therefore as durable as any value, identical on every node, and included in snapshots and
//! backups. They survive FLUSHALL. The client's node enforces permissions, using the [`Users`] of its
//! cached [cluster record](crate::command::record).
//!
//! An unreadable stored value fails closed: reads return [`UNREADABLE`], so only `default` can log
//! in, and the next update discards the unreadable users.
//!
//! `default` is not stored here. Its password comes from the node configuration, and it has full
//! permissions.

mod selector;
mod unsupported;
mod user;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::CollectBTree;
use kontiki_types::codec::{DecodeError, Field, Reader};
use kontiki_values::{BadBytes, Reply};

use crate::cluster_record::{ClusterRecord, EncodedUsers};
use crate::command::Parsed;
use crate::command::framework::declare::{Keys, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Entry, Flag, Group};
use crate::command::framework::system_keys::USERS_KEY;
use crate::command::framework::{error, typed};
use crate::command::scripting::{functions, scripts};
use crate::{Access, AccessMut};

pub use selector::Denied;
use selector::RuleOrigin;
pub use user::User;

pub(crate) const COMMANDS: &[&Entry] = &[&ACL];

/// The name of the built-in user.
pub const DEFAULT: &[u8] = b"default";

/// The maximum total size of all users. Every node keeps them in memory.
const BYTES_MAX: usize = 1 << 20;

/// Maximum number of rules in one ACL SETUSER. Applying a rule can take a pass over the command
/// table.
const RULES_MAX: usize = 10_000;

/// The error for a request that needs the users while their stored value is unreadable.
pub const UNREADABLE: &str = "ERR the stored ACL users are unreadable, so only 'default' can log in; its next \
     ACL SETUSER or ACL DELUSER discards the unreadable ones";

const ACL_ADMIN_FLAGS: &[Flag] = &[Flag::Admin, Flag::Noscript, Flag::Loading, Flag::Stale];

/// The differences from Redis shared by the commands that show or modify users.
const DIFFERS: &str = "`default` cannot be changed. It has full permissions and the password from \
    the node configuration, which is not shown.";

const ACL: Entry = Entry::new("acl", -2, Group::Server, "6.0.0")
    .doc("by subcommand", "Manages users and their permissions.")
    .subcommands(&[
        Entry::new("acl|cat", -2, Group::Server, "6.0.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .syntax("[categoryname]")
            .doc(
                "O(N) in the number of commands",
                "Lists the ACL categories, or the commands in one.",
            ),
        Entry::new("acl|deluser", -3, Group::Server, "6.0.0")
            .flags(ACL_ADMIN_FLAGS)
            .syntax("username...")
            .also::<DeleteUsers>()
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .doc("O(N) in the number of users", "Deletes users and closes their connections."),
        Entry::new("acl|dryrun", -4, Group::Server, "7.0.0")
            .flags(ACL_ADMIN_FLAGS)
            .syntax("username command [arg...]")
            .doc("O(1)", "Checks whether a user may run a command, without running it."),
        Entry::new("acl|genpass", -2, Group::Server, "6.0.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .syntax("[bits]")
            .doc("O(1)", "Generates a random password."),
        Entry::new("acl|getuser", 3, Group::Server, "6.0.0")
            .flags(ACL_ADMIN_FLAGS)
            .syntax("username")
            .also::<AllUsers>()
            .doc("O(N) in the number of rules", "Returns a user's ACL rules.")
            .differs(DIFFERS),
        Entry::new("acl|help", 2, Group::Server, "6.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .doc("O(1)", "Lists the subcommands of ACL."),
        Entry::new("acl|list", 2, Group::Server, "6.0.0")
            .flags(ACL_ADMIN_FLAGS)
            .doc("O(N) in the number of users", "Lists all users with their ACL rules.")
            .differs(DIFFERS),
        Entry::new("acl|load", 2, Group::Server, "6.0.0")
            .flags(ACL_ADMIN_FLAGS)
            .doc("O(1)", "Fails, since there is no ACL file.")
            .differs("Always fails: users are replicated, and change only by command."),
        Entry::new("acl|log", -2, Group::Server, "6.0.0")
            .flags(ACL_ADMIN_FLAGS)
            .syntax("[count|RESET]")
            .doc("O(N) in the number of entries", "Lists or clears the ACL denials on this node.")
            .differs("Denials inside scripts are not logged."),
        Entry::new("acl|save", 2, Group::Server, "6.0.0")
            .flags(ACL_ADMIN_FLAGS)
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .doc("O(1)", "No-op: users are already on disk.")
            .differs("No-op."),
        Entry::new("acl|setuser", -3, Group::Server, "6.0.0")
            .flags(ACL_ADMIN_FLAGS)
            .syntax("username [rule...]")
            .also::<ChangeUser>()
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .doc("O(N) in the number of rules", "Creates a user, or changes its ACL rules.")
            .differs(DIFFERS),
        Entry::new("acl|users", 2, Group::Server, "6.0.0")
            .flags(ACL_ADMIN_FLAGS)
            .doc("O(N) in the number of users", "Lists all usernames."),
        Entry::new("acl|whoami", 2, Group::Server, "6.0.0")
            .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale])
            .doc("O(1)", "Returns this connection's username."),
    ]);

/// A zero-sized stand-in for the users' system key, which routes a command to the group that owns
/// that key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SystemKey;

impl Keys for SystemKey {
    fn each<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        visit(&USERS_KEY);
    }
}

impl Field for SystemKey {
    fn put(&self, _: &mut Vec<u8>) {}

    fn take(_: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

command! {
    /// ACL SETUSER. Passwords are hashed before they enter the command.
    write 180: ChangeUser [system_key] { system_key: SystemKey, name: Bytes, words: Vec<Bytes> }
}

command! {
    /// ACL DELUSER.
    write 181: DeleteUsers [system_key] { system_key: SystemKey, names: Vec<Bytes> }
}

command! {
    /// An internal read that fetches the current users.
    read 180: AllUsers [system_key] { system_key: SystemKey }
}

/// A snapshot of all users except `default`.
#[derive(Clone, Debug, Default)]
pub struct Users {
    /// The version, which increases with every update.
    pub version: u64,
    /// The version of the cluster record that the users are from, or 0 if they are from their key.
    pub record_version: u64,
    all: BTreeMap<Bytes, Arc<User>>,
    /// The bytes that the users were parsed from, if any. A login that receives the same bytes
    /// skips parsing.
    source: Option<Bytes>,
}

impl PartialEq for Users {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version && self.all == other.all
    }
}

impl Users {
    /// Decodes the output of [`Users::to_bytes`].
    ///
    /// # Errors
    /// [`BadBytes`] if the encoding or a rule is invalid.
    pub fn read(bytes: &Bytes) -> Result<Self, BadBytes> {
        let decoded = EncodedUsers::take(&mut Reader::new(bytes));
        let (version, all) =
            decoded.map_err(|error| BadBytes::new(format!("ACL users: {error}")))?;
        Ok(Self { source: Some(bytes.clone()), ..Self::parse(version, all, RuleOrigin::Stored)? })
    }

    /// Returns the users of a cluster record. If they are unreadable, there are none.
    pub fn of_record(record: &ClusterRecord, before: &Self) -> Self {
        let mut users = match before.source.as_ref() == Some(&record.users) {
            true => before.clone(),
            false => Self::read(&record.users).unwrap_or_default(),
        };
        for (name, at) in &record.created_at {
            if let Some(user) = users.all.get_mut(name).filter(|user| user.created_at != *at) {
                Arc::make_mut(user).created_at = *at;
            }
        }
        Self { record_version: record.version, ..users }
    }

    /// Returns the current state of a user, unless it has been deleted since.
    pub fn current(&self, user: &User) -> Option<&Arc<User>> {
        self.all.get(&user.name).filter(|current| current.created_at == user.created_at)
    }

    /// Shares the users that have not changed since `before`, so that [`Arc::ptr_eq`] tells which have.
    pub fn share_unchanged(&mut self, before: &Self) {
        for (name, user) in &mut self.all {
            if let Some(old) = before.all.get(name).filter(|old| *old == user) {
                *user = Arc::clone(old);
            }
        }
    }

    /// Builds users from their names and ACL SETUSER rules.
    ///
    /// # Errors
    /// [`BadBytes`] if a rule is invalid.
    pub fn from_rules(version: u64, all: Vec<(Bytes, Vec<Bytes>)>) -> Result<Self, BadBytes> {
        Self::parse(version, all, RuleOrigin::Client)
    }

    fn parse(
        version: u64,
        all: Vec<(Bytes, Vec<Bytes>)>,
        origin: RuleOrigin,
    ) -> Result<Self, BadBytes> {
        let user = |(name, words): (Bytes, Vec<Bytes>)| {
            let user = User::new(&name).with_rules(&words, origin);
            let user =
                user.map_err(|_| BadBytes::new(format!("invalid ACL rules for user {name:?}")))?;
            Ok((name, Arc::new(user)))
        };
        let all = all.into_iter().map(user).collect::<Result<_, BadBytes>>()?;
        Ok(Self { version, all, ..Self::default() })
    }

    /// Serialises the users.
    pub fn to_bytes(&self) -> Bytes {
        let all = self.all.iter().map(|(name, user)| (name.clone(), user.words()));
        let mut bytes = Vec::new();
        (self.version, all.collect::<Vec<_>>()).put(&mut bytes);
        bytes.into()
    }

    /// Returns the user called `name`.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.all.get(name)
    }

    /// Returns all users, ordered by name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<User>> {
        self.all.values()
    }

    /// Loads the users for an update, dropping unreadable ones, and advances their version. Also
    /// returns how the update must interpret its rules.
    fn load_for_change(state: &dyn Access) -> (Self, RuleOrigin) {
        let stored = match typed::get_string(state, &USERS_KEY) {
            Ok(Some(record)) => EncodedUsers::take(&mut Reader::new(&record.value)).ok(),
            Ok(None) | Err(_) => Some(EncodedUsers::default()),
        };
        let origin = if !state.rules().acl_version_3() {
            RuleOrigin::Version2
        } else if !state.rules().acl_version_4() {
            RuleOrigin::Version3
        } else if !state.rules().acl_version_5() {
            RuleOrigin::Version4
        } else if !state.rules().acl_version_7() {
            RuleOrigin::Version6
        } else {
            RuleOrigin::Client
        };
        // Older replicas rewrite every user on each update, and all replicas must store the same
        // bytes. If that rewrite fails, they cannot apply the entry at all.
        if origin == RuleOrigin::Version2
            && let Some((version, all)) = stored.clone()
            && let Ok(users) = Self::parse(version.wrapping_add(1), all, origin)
        {
            return (users, origin);
        }
        let (version, all) = stored.unwrap_or_default();
        let user = |(name, words): (Bytes, Vec<Bytes>)| {
            User::from_stored(&name, &words).map(|user| (name, Arc::new(user)))
        };
        // Nodes ignore announcements of a version lower than their own. Tracking log time keeps the
        // version increasing even if the stored one was lost, or restored from a backup.
        let version = version.saturating_add(1).max(state.now().millis());
        (
            Self {
                version,
                all: all.into_iter().filter_map(user).collect_btree(),
                ..Self::default()
            },
            origin,
        )
    }

    /// Stores the updated users, and returns them together with `reply`.
    fn store(&self, state: &mut dyn AccessMut, reply: Reply) -> Result<Reply, Reply> {
        let bytes = self.to_bytes();
        if bytes.len() > BYTES_MAX {
            return Err(error::fixed("ERR all users together may have at most 1 MiB of rules"));
        }
        state.put(&USERS_KEY, bytes.clone(), None);
        Ok(Reply::Array(vec![reply, Reply::Bulk(bytes)]))
    }
}

/// Splits the reply to [`ChangeUser`], [`DeleteUsers`] or [`AllUsers`] into the client's reply and
/// the users.
///
/// # Errors
/// The reply itself, if it contains no users.
pub fn split_reply(response: Reply) -> Result<(Reply, Users), Reply> {
    let (reply, users) = split_reply_if_changed(response, &Users::default())?;
    Ok((reply, users.unwrap_or_default()))
}

/// Works like [`split_reply`], but skips parsing and returns `None` if the users are the `known`
/// ones.
///
/// # Errors
/// The reply itself, if it contains no users; [`UNREADABLE`] if they cannot be parsed.
pub fn split_reply_if_changed(
    response: Reply,
    known: &Users,
) -> Result<(Reply, Option<Users>), Reply> {
    let pair = match response {
        Reply::Array(pair) => <[Reply; 2]>::try_from(pair).map_err(Reply::Array)?,
        other => return Err(other),
    };
    match pair {
        [reply, Reply::Bulk(bytes)] if known.source.as_ref() == Some(&bytes) => Ok((reply, None)),
        [reply, Reply::Bulk(bytes)] => match Users::read(&bytes) {
            Ok(users) => Ok((reply, Some(users))),
            Err(_) => Err(error::fixed(UNREADABLE)),
        },
        pair => Err(Reply::Array(pair.into())),
    }
}

/// Parses ACL SETUSER or ACL DELUSER into a write. For any other request, returns the read that
/// fetches the current users.
///
/// # Errors
/// The error reply for the client.
pub fn parse_request(args: &[Bytes]) -> Result<Parsed, Reply> {
    let is = |word: &str| args[1].eq_ignore_ascii_case(word.as_bytes());
    if !args[0].eq_ignore_ascii_case(b"acl") || !is("setuser") && !is("deluser") {
        return Ok(AllUsers { system_key: SystemKey }.into());
    }
    let names = &args[2..];
    if is("deluser") {
        if names.iter().any(|name| name == DEFAULT) {
            return Err(error::fixed("ERR The 'default' user cannot be removed"));
        }
        return Ok(DeleteUsers { system_key: SystemKey, names: names.to_vec() }.into());
    }
    let name = names[0].clone();
    if has_space(&name) {
        return Err(error::fixed("ERR Usernames can't contain spaces or null characters"));
    }
    if name == DEFAULT {
        return Err(error::fixed(
            "ERR the user 'default' has the password of the nodes' configuration, and may do \
             everything: make other users for those who may not",
        ));
    }
    // A selector is one argument with any number of rules.
    let rules = names[1..].iter().flat_map(|word| word.split(u8::is_ascii_whitespace));
    if rules.count() > RULES_MAX {
        let line = format!("ERR ACL SETUSER takes at most {RULES_MAX} rules at a time");
        return Err(Reply::Error(line.into()));
    }
    // Hash the passwords here, so that they never reach the log in plain text.
    let hash_password = |word: &Bytes| match word.first() {
        Some(b'>') => [b"#", &user::password_hash(&word[1..])[..]].concat().into(),
        Some(b'<') => [b"!", &user::password_hash(&word[1..])[..]].concat().into(),
        _ => word.clone(),
    };
    let words = names[1..].iter().map(hash_password).collect();
    Ok(ChangeUser { system_key: SystemKey, name, words }.into())
}

/// Attaches `user` to a script or function call, so that it runs with the user's permissions.
#[must_use]
pub fn attach_user(user: &User, command: Parsed) -> Parsed {
    let bytes = || {
        (!user.is_unrestricted()).then(|| {
            let mut bytes = Vec::new();
            (user.name.clone(), user.words()).put(&mut bytes);
            Bytes::from(bytes)
        })
    };
    if let Some(script) = command.data::<scripts::Eval>() {
        scripts::Eval { user: bytes(), ..script.clone() }.into()
    } else if let Some(call) = command.data::<functions::Fcall>() {
        functions::Fcall { user: bytes(), ..call.clone() }.into()
    } else {
        command
    }
}

/// Decodes the user attached to a script. An unreadable user has no permissions.
pub fn decode_script_user(bytes: &Bytes) -> User {
    let decoded = <(Bytes, Vec<Bytes>)>::take(&mut Reader::new(bytes)).unwrap_or_default();
    User::from_stored(&decoded.0, &decoded.1).unwrap_or_else(|| User::new(&decoded.0))
}

fn has_space(name: &[u8]) -> bool {
    // C's `isspace` also includes the vertical tab.
    name.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b))
}

impl WriteCommand for ChangeUser {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let (mut users, origin) = Users::load_for_change(state);
        let user = users.all.get(&self.name).cloned();
        let user = user.unwrap_or_else(|| Arc::new(User::new(&self.name)));
        users.all.insert(self.name.clone(), Arc::new(user.with_rules(&self.words, origin)?));
        users.store(state, Reply::Ok)
    }
}

impl WriteCommand for DeleteUsers {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let (mut users, _) = Users::load_for_change(state);
        let count = self.names.iter().filter(|name| users.all.remove(*name).is_some()).count();
        users.store(state, Reply::Integer(count as i64))
    }
}

impl ReadCommand for AllUsers {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        // Every login comes here. The client's node parses the value, and only if it has changed.
        let stored = typed::get_string(state, &USERS_KEY).map_err(|_| error::fixed(UNREADABLE))?;
        let bytes = stored.map_or_else(|| Users::default().to_bytes(), |record| record.value);
        Ok(Reply::Array(vec![Reply::Ok, Reply::Bulk(bytes)]))
    }
}

#[cfg(test)]
mod tests;
