//! Client-side caching commands: `CLIENT TRACKING`, `CLIENT CACHING` and related ones.
//!
//! A key is added to the node's tracking table before it is read. If a change overtakes the reply,
//! another invalidation follows the reply; see [`Tracking`].

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_commands::command::Parsed;
use kontiki_commands::command::functions::Fcall;
use kontiki_commands::command::scripting::read_report;
use kontiki_commands::command::scripts::{Eval, Source};
use kontiki_commands::table::{self, Flag};
use kontiki_types::split_key;
use kontiki_values::Reply;

use super::quota::NameQuota;
use crate::connection::args::{parse_integer, to_lowercase, to_text};
use crate::connection::client::ClientState;
use crate::connection::queue::item::{CommandState, QueueItem};
use crate::connection::reply::errors::error;
use crate::host::{Host, PubSub};
use crate::tracking::{Tracking, TrackingOptions};

/// A connection's client-side caching state.
#[derive(Debug, Default)]
pub(crate) struct ClientTracking {
    /// The tracking options, or `None` if tracking is off.
    options: Option<TrackingOptions>,
    mode: CacheMode,
    /// Whether `CLIENT CACHING` applies to the next command.
    is_overridden: bool,
    /// The keys that the current command reads and the client may cache.
    keys: Vec<Bytes>,
    /// Whether the current command has a script that will report its reads.
    expects_report: bool,
    prefix_quota: NameQuota,
}

/// The reads that a tracking client caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CacheMode {
    #[default]
    All,
    /// `OPTIN`: only those that follow `CLIENT CACHING YES`.
    OptIn,
    /// `OPTOUT`: all except those that follow `CLIENT CACHING NO`.
    OptOut,
}

impl ClientTracking {
    pub(crate) fn new(prefix_quota: NameQuota) -> Self {
        Self { prefix_quota, ..Self::default() }
    }

    /// Executes `CLIENT TRACKING`. `has_target` is whether its `REDIRECT` target exists.
    pub(crate) fn configure(
        &mut self,
        switch: &[u8],
        options: &[Bytes],
        has_target: bool,
        client: &mut ClientState,
        host: &dyn Host,
    ) -> Reply {
        let change =
            TrackingArgs::parse(options, has_target).and_then(|args| {
                match &*to_lowercase(switch) {
                    "on" => self.enable(args, client, host),
                    "off" => {
                        self.disable(client, host);
                        Ok(())
                    }
                    _ => Err("ERR syntax error".to_owned()),
                }
            });
        change.map_or_else(|line| error(&line), |()| Reply::Ok)
    }

    fn enable(
        &mut self,
        args: TrackingArgs,
        client: &mut ClientState,
        host: &dyn Host,
    ) -> Result<(), String> {
        let TrackingArgs { is_broadcast, opt_in, opt_out, .. } = args;
        let current = self.options.as_ref();
        let conflict = if !is_broadcast && !args.prefixes.is_empty() {
            "PREFIX option requires BCAST mode to be enabled"
        } else if current.is_some_and(|current| current.prefixes.is_some() != is_broadcast) {
            "You can't switch BCAST mode on/off before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        } else if is_broadcast && (opt_in || opt_out) {
            "OPTIN and OPTOUT are not compatible with BCAST"
        } else if opt_in && opt_out {
            "You can't specify both OPTIN mode and OPTOUT mode"
        } else if opt_in && self.mode == CacheMode::OptOut
            || opt_out && self.mode == CacheMode::OptIn
        {
            "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        } else {
            ""
        };
        if !conflict.is_empty() {
            return Err(format!("ERR {conflict}"));
        }
        let existing = current.and_then(|current| current.prefixes.clone()).unwrap_or_default();
        let prefixes =
            is_broadcast.then(|| merge_prefixes(existing, &args.prefixes)).transpose()?;
        self.prefix_quota.acquire(&args.prefixes)?;
        let options =
            TrackingOptions { redirect: args.redirect, prefixes, skips_own: args.skips_own };
        host.with_tracking(&mut |table| {
            table.enable(client.id(), options.clone());
            Vec::new()
        });
        client.description_mut().tracking = Some((options.redirect, is_broadcast));
        client.publish_description(host);
        self.options = Some(options);
        self.mode = match (opt_in, opt_out) {
            (true, _) => CacheMode::OptIn,
            (_, true) => CacheMode::OptOut,
            _ => CacheMode::All,
        };
        Ok(())
    }

    pub(crate) fn disable(&mut self, client: &mut ClientState, host: &dyn Host) {
        if self.options.is_some() {
            self.prefix_quota.release_all();
            *self = Self::new(std::mem::take(&mut self.prefix_quota));
            client.description_mut().tracking = None;
            client.publish_description(host);
            host.with_tracking(&mut |table| {
                table.disable(client.id());
                Vec::new()
            });
        }
    }

    /// Executes `CLIENT CACHING`.
    pub(crate) fn set_caching(&mut self, value: &[u8]) -> Reply {
        let Self { options, mode: choice, is_overridden: is_exception, .. } = self;
        if options.is_none() {
            return error(
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with \
                 OPTIN or OPTOUT mode enabled",
            );
        }
        match &*to_lowercase(value) {
            "yes" if *choice == CacheMode::OptIn => *is_exception = true,
            "no" if *choice == CacheMode::OptOut => *is_exception = true,
            "yes" => {
                return error(
                    "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
                );
            }
            "no" => {
                return error(
                    "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
                );
            }
            _ => return error("ERR syntax error"),
        }
        Reply::Ok
    }

    /// Executes `CLIENT GETREDIR`.
    pub(crate) fn redirect_reply(&self) -> Reply {
        let options = self.options.as_ref();
        Reply::Integer(options.map_or(-1, |options| options.redirect.cast_signed()))
    }

    /// Executes `CLIENT TRACKINGINFO`.
    pub(crate) fn info(&self, connection: u64, host: &dyn PubSub) -> Reply {
        let Self { options, mode: choice, is_overridden: is_exception, .. } = self;
        let mut is_broken = false;
        host.with_tracking(&mut |table| {
            is_broken = table.is_broken(connection);
            Vec::new()
        });
        let prefixes = options.as_ref().and_then(|options| options.prefixes.clone());
        let flags = [
            (options.is_none(), "off"),
            (options.is_some(), "on"),
            (prefixes.is_some(), "bcast"),
            (*choice == CacheMode::OptIn, "optin"),
            (*choice == CacheMode::OptIn && *is_exception, "caching-yes"),
            (*choice == CacheMode::OptOut, "optout"),
            (*choice == CacheMode::OptOut && *is_exception, "caching-no"),
            (options.as_ref().is_some_and(|options| options.skips_own), "noloop"),
            (is_broken, "broken_redirect"),
        ];
        let bulk = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
        let flags = flags.into_iter().filter(|(is, _)| *is).map(|(_, flag)| bulk(flag)).collect();
        let prefixes = prefixes.into_iter().flatten().map(Reply::Bulk).collect();
        Reply::Map(vec![
            (bulk("flags"), Reply::Set(flags)),
            (bulk("redirect"), self.redirect_reply()),
            (bulk("prefixes"), Reply::Array(prefixes)),
        ])
    }

    /// Collects the keys that `commands` read, if the client may cache them.
    #[inline(always)]
    pub(crate) fn collect_keys(&mut self, commands: &mut [Parsed]) {
        let Some(TrackingOptions { prefixes: None, .. }) = self.options else { return };
        let caches = match self.mode {
            CacheMode::All => true,
            CacheMode::OptIn => self.is_overridden,
            CacheMode::OptOut => !self.is_overridden,
        };
        if caches {
            commands.iter_mut().for_each(|command| self.collect_keys_of(command));
        }
    }

    fn collect_keys_of(&mut self, command: &mut Parsed) {
        // Until a script's report arrives, its declared keys stand in for those that it reads.
        let is_script = command.data().is_some_and(may_read) || command.data::<Fcall>().is_some();
        if is_script || matches!(command, Parsed::Read(_)) {
            command.each_key(&mut |key| self.keys.push(Bytes::copy_from_slice(split_key(key).1)));
        }
        if is_script {
            self.expects_report |= read_report::request(command);
        }
    }

    /// Adds the current command's keys to the tracking table, before they are read.
    #[inline]
    pub(crate) fn track_keys(&self, connection: u64, ticket: u64, host: &dyn PubSub) {
        if !self.keys.is_empty() {
            self.register_keys(connection, ticket, host);
        }
    }

    #[inline(never)]
    fn register_keys(&self, connection: u64, ticket: u64, host: &dyn PubSub) {
        // The check is under the table's lock, so that a key is not added just after the flush that
        // follows the end of its change feed.
        host.with_tracking(&mut |table: &mut Tracking| {
            let keys = self.keys.iter().filter(|key| host.observes_key(key));
            keys.flat_map(|key| table.track(connection, key, ticket)).collect()
        });
    }

    /// Takes the current command's keys, for its queue item.
    pub(crate) fn take_keys(&mut self) -> Option<Vec<Bytes>> {
        (std::mem::take(&mut self.expects_report) || !self.keys.is_empty())
            .then(|| std::mem::take(&mut self.keys))
    }

    /// Clears the effect of `CLIENT CACHING` after a command outside a transaction.
    #[inline]
    pub(crate) fn finish_command(&mut self, name: &[u8]) {
        if self.is_overridden && !name.eq_ignore_ascii_case(b"client") {
            self.is_overridden = false;
        }
    }
}

impl QueueItem {
    /// Removes the scripts' reports from the reply, and corrects the tracked keys.
    /// An undeclared key was not tracked in time, so an invalidation follows the reply.
    pub(crate) fn apply_read_reports(&mut self, connection: u64, host: Option<&dyn Host>) {
        let (Some(effects), CommandState::Ready(reply)) = (&mut self.effects, &mut self.state)
        else {
            return;
        };
        let (keys, ticket) = (&mut effects.tracked_keys, self.ticket);
        if let Some(read) = read_report::detach(reply) {
            let mut unread = std::mem::replace(keys, read);
            unread.retain(|key| keys.binary_search(key).is_err());
            let Some(host) = host else { return };
            host.with_tracking(&mut |table| {
                unread.iter().for_each(|key| table.untrack(connection, key, ticket));
                Vec::new()
            });
        } else if let Reply::Array(replies) = reply {
            // Another command of the transaction may have read a script's declared keys.
            let mut read: BTreeSet<Bytes> =
                replies.iter_mut().filter_map(read_report::detach).flatten().collect();
            keys.iter().for_each(|key| _ = read.remove(key));
            keys.extend(read);
        }
    }
}

/// Returns whether a script may read keys, which is assumed unless every call in it names a command
/// that is not read-only.
fn may_read(script: &Eval) -> bool {
    let Source::Text(text) = &script.source else { return true };
    let text = String::from_utf8_lossy(text);
    let names_other = |rest: &str| {
        let argument = rest.trim_start().strip_prefix('(')?.trim_start();
        let quote = argument.chars().next().filter(|first| ['\'', '"'].contains(first))?;
        let (name, _) = argument[1..].split_once(quote)?;
        table::lookup(name.as_bytes()).filter(|entry| !entry.is(Flag::Readonly))
    };
    text.split("call").skip(1).any(|rest| names_other(rest).is_none())
}

/// Returns the `REDIRECT` target in the options of `CLIENT TRACKING`, if any.
pub(crate) fn redirect_target(options: &[Bytes]) -> Option<u64> {
    let mut rest = options.iter();
    loop {
        match &*to_lowercase(rest.next()?) {
            "redirect" => return parse_integer(rest.next()?)?.try_into().ok(),
            "prefix" => _ = rest.next(),
            _ => {}
        }
    }
}

/// The parsed arguments of `CLIENT TRACKING`.
#[derive(Default)]
struct TrackingArgs {
    redirect: u64,
    is_broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    skips_own: bool,
    prefixes: Vec<Bytes>,
}

impl TrackingArgs {
    fn parse(options: &[Bytes], has_target: bool) -> Result<Self, String> {
        let mut args = Self::default();
        let mut rest = options.iter();
        while let Some(option) = rest.next() {
            match &*to_lowercase(option) {
                "bcast" => args.is_broadcast = true,
                "optin" => args.opt_in = true,
                "optout" => args.opt_out = true,
                "noloop" => args.skips_own = true,
                "prefix" if !rest.as_slice().is_empty() => {
                    args.prefixes.extend(rest.next().map(|prefix| Bytes::copy_from_slice(prefix)));
                }
                "redirect" if !rest.as_slice().is_empty() => {
                    if args.redirect != 0 {
                        return Err(
                            "ERR A client can only redirect to a single other client".into()
                        );
                    }
                    let id = rest.next().and_then(|id| parse_integer(id));
                    let id = id.ok_or("ERR value is not an integer or out of range")?;
                    args.redirect = id.cast_unsigned();
                    if id <= 0 || !has_target {
                        return Err("ERR The client ID you want redirect to does not exist".into());
                    }
                }
                _ => return Err("ERR syntax error".to_owned()),
            }
        }
        Ok(args)
    }
}

/// Adds `new` to the known prefixes. Fails if any two overlap.
fn merge_prefixes(mut existing: BTreeSet<Bytes>, new: &[Bytes]) -> Result<BTreeSet<Bytes>, String> {
    let overlap =
        |prefix: &Bytes, other: &Bytes| prefix.starts_with(other) || other.starts_with(prefix);
    let conflict = |prefix: &Bytes, kind: &str, other: &Bytes| {
        format!(
            "ERR Prefix '{}' overlaps with {kind} prefix '{}'. Prefixes for a single client must not \
             overlap.",
            to_text(prefix),
            to_text(other)
        )
    };
    for (place, prefix) in new.iter().enumerate() {
        if let Some(other) = existing.iter().find(|other| overlap(prefix, other)) {
            return Err(conflict(prefix, "an existing", other));
        }
        if let Some(other) = new[place + 1..].iter().find(|other| overlap(prefix, other)) {
            return Err(conflict(prefix, "another provided", other));
        }
    }
    if new.is_empty() {
        existing.insert(Bytes::new());
    }
    existing.extend(new.iter().cloned());
    Ok(existing)
}

#[cfg(test)]
mod tests {
    use kontiki_commands::command::parse;

    use super::*;

    #[test]
    fn may_read_inspects_script_calls() {
        for (text, expected) in [
            ("return 1", false),
            ("redis.call('set', KEYS[1], 1) redis.pcall( \"incr\", KEYS[1])", false),
            ("redis.call('set', 'k', 1) return redis.call('GET', 'k')", true),
            ("return redis.call(ARGV[1], 'k')", true),
            ("local call = redis.call return call('del', 'k')", true),
        ] {
            let args = ["EVAL", text, "0"].map(|word| Bytes::copy_from_slice(word.as_bytes()));
            let command = parse(&args, 0).expect("a script");
            assert_eq!(command.data().is_some_and(may_read), expected, "{text}");
        }
    }
}
