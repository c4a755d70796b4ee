//! Client-side caching commands: `CLIENT TRACKING`, `CLIENT CACHING` and related ones.
//!
//! A key is added to the node's tracking table before it is read. If a change overtakes the reply,
//! another invalidation follows the reply; see [`Tracking`].

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::Parsed;
use kontiki_kv::command::scripts::{Eval, Source};
use kontiki_kv::table::{self, Flag};
use kontiki_types::split_key;

use crate::connection::args::{parse_integer, to_lowercase, to_text};
use crate::connection::client::ClientState;
use crate::connection::{QueueItem, error};
use crate::host::{Host, PubSub};
use crate::tracking::{Tracking, TrackingOptions};

/// A connection's client-side caching state.
#[derive(Debug, Default)]
pub(crate) struct ClientTracking {
    /// The tracking options, or `None` if tracking is off.
    options: Option<TrackingOptions>,
    choice: Choice,
    /// Whether `CLIENT CACHING` applies to the next command.
    is_exception: bool,
    /// The keys that the current command reads and the client may cache.
    keys: Vec<Bytes>,
}

/// The reads that a tracking client caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Choice {
    #[default]
    All,
    /// `OPTIN`: only those that follow `CLIENT CACHING YES`.
    Named,
    /// `OPTOUT`: all except those that follow `CLIENT CACHING NO`.
    Others,
}

impl ClientTracking {
    /// Executes `CLIENT TRACKING`.
    pub(crate) fn configure(
        &mut self,
        switch: &[u8],
        options: &[Bytes],
        client: &mut ClientState,
        host: &dyn Host,
    ) -> Reply {
        let change =
            TrackingArgs::parse(options, host).and_then(|asked| match &*to_lowercase(switch) {
                "on" => self.enable(asked, client, host),
                "off" => {
                    self.disable(client, host);
                    Ok(())
                }
                _ => Err("ERR syntax error".to_owned()),
            });
        change.map_or_else(|line| error(&line), |()| Reply::Ok)
    }

    fn enable(
        &mut self,
        asked: TrackingArgs,
        client: &mut ClientState,
        host: &dyn Host,
    ) -> Result<(), String> {
        let TrackingArgs { is_broadcast, named, others, .. } = asked;
        let before = self.options.as_ref();
        let wrong = if !is_broadcast && !asked.prefixes.is_empty() {
            "PREFIX option requires BCAST mode to be enabled"
        } else if before.is_some_and(|before| before.prefixes.is_some() != is_broadcast) {
            "You can't switch BCAST mode on/off before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        } else if is_broadcast && (named || others) {
            "OPTIN and OPTOUT are not compatible with BCAST"
        } else if named && others {
            "You can't specify both OPTIN mode and OPTOUT mode"
        } else if named && self.choice == Choice::Others || others && self.choice == Choice::Named {
            "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        } else {
            ""
        };
        if !wrong.is_empty() {
            return Err(format!("ERR {wrong}"));
        }
        let known = before.and_then(|before| before.prefixes.clone()).unwrap_or_default();
        let prefixes = is_broadcast.then(|| joined(known, asked.prefixes)).transpose()?;
        let options =
            TrackingOptions { redirect: asked.redirect, prefixes, skips_own: asked.skips_own };
        host.with_tracking(&mut |all| {
            all.begin(client.id(), options.clone());
            Vec::new()
        });
        client.description_mut().tracking = Some((options.redirect, is_broadcast));
        client.publish_description(host);
        self.options = Some(options);
        self.choice = match (named, others) {
            (true, _) => Choice::Named,
            (_, true) => Choice::Others,
            _ => Choice::All,
        };
        Ok(())
    }

    pub(crate) fn disable(&mut self, client: &mut ClientState, host: &dyn Host) {
        if self.options.is_some() {
            *self = Self::default();
            client.description_mut().tracking = None;
            client.publish_description(host);
            host.with_tracking(&mut |all| {
                all.end(client.id());
                Vec::new()
            });
        }
    }

    /// Executes `CLIENT CACHING`.
    pub(crate) fn set_caching(&mut self, answer: &[u8]) -> Reply {
        let Self { options, choice, is_exception, .. } = self;
        if options.is_none() {
            return error(
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with \
                 OPTIN or OPTOUT mode enabled",
            );
        }
        match &*to_lowercase(answer) {
            "yes" if *choice == Choice::Named => *is_exception = true,
            "no" if *choice == Choice::Others => *is_exception = true,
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
        let Self { options, choice, is_exception, .. } = self;
        let mut is_broken = false;
        host.with_tracking(&mut |all| {
            is_broken = all.is_broken(connection);
            Vec::new()
        });
        let prefixes = options.as_ref().and_then(|options| options.prefixes.clone());
        let flags = [
            (options.is_none(), "off"),
            (options.is_some(), "on"),
            (prefixes.is_some(), "bcast"),
            (*choice == Choice::Named, "optin"),
            (*choice == Choice::Named && *is_exception, "caching-yes"),
            (*choice == Choice::Others, "optout"),
            (*choice == Choice::Others && *is_exception, "caching-no"),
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
    pub(crate) fn collect_keys<'a>(&mut self, commands: impl Iterator<Item = &'a Parsed>) {
        let Self { options: Some(options), choice, is_exception, keys } = self else {
            return;
        };
        let keeps = match choice {
            Choice::All => true,
            Choice::Named => *is_exception,
            Choice::Others => !*is_exception,
        };
        if !keeps || options.prefixes.is_some() {
            return;
        }
        for command in commands {
            // A script is assumed to read only its declared keys.
            if matches!(command, Parsed::Read(_)) || command.data().is_some_and(may_read) {
                command.each_key(&mut |key| keys.push(Bytes::copy_from_slice(split_key(key).1)));
            }
        }
    }

    /// Adds the current command's keys to the tracking table, before they are read.
    pub(crate) fn track_keys(&self, connection: u64, ticket: u64, host: &dyn PubSub) {
        let keys = self.keys.iter().filter(|key| host.observes_key(key));
        let keys: Vec<&Bytes> = keys.collect();
        if !keys.is_empty() {
            let note = |key: &&Bytes, all: &mut Tracking| all.note(connection, key, ticket);
            host.with_tracking(&mut |all| keys.iter().flat_map(|key| note(key, all)).collect());
        }
    }

    /// Takes the current command's keys, for its queue item.
    pub(crate) fn take_keys(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.keys)
    }

    /// Clears the effect of `CLIENT CACHING` after a command outside a transaction.
    pub(crate) fn finish_command(&mut self, name: &[u8]) {
        if !name.eq_ignore_ascii_case(b"client") {
            self.is_exception = false;
        }
    }
}

/// Sends invalidations, after a read's reply, for the keys that have changed since the read was
/// issued.
pub(crate) fn invalidate_if_stale(item: &QueueItem, connection: u64, host: &dyn PubSub) {
    if !item.tracked_keys.is_empty() {
        host.with_tracking(&mut |all| all.gone(connection, &item.tracked_keys, item.ticket));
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

/// The parsed arguments of `CLIENT TRACKING`.
#[derive(Default)]
struct TrackingArgs {
    redirect: u64,
    is_broadcast: bool,
    named: bool,
    others: bool,
    skips_own: bool,
    prefixes: Vec<Bytes>,
}

impl TrackingArgs {
    fn parse(options: &[Bytes], host: &dyn Host) -> Result<Self, String> {
        let mut asked = Self::default();
        let mut rest = options.iter();
        while let Some(option) = rest.next() {
            match &*to_lowercase(option) {
                "bcast" => asked.is_broadcast = true,
                "optin" => asked.named = true,
                "optout" => asked.others = true,
                "noloop" => asked.skips_own = true,
                "prefix" if !rest.as_slice().is_empty() => {
                    asked.prefixes.extend(rest.next().map(|one| Bytes::copy_from_slice(one)));
                }
                "redirect" if !rest.as_slice().is_empty() => {
                    if asked.redirect != 0 {
                        return Err(
                            "ERR A client can only redirect to a single other client".into()
                        );
                    }
                    let id = rest.next().and_then(|id| parse_integer(id));
                    let id = id.ok_or("ERR value is not an integer or out of range")?;
                    asked.redirect = id.cast_unsigned();
                    if id <= 0 || host.client_list(&[asked.redirect], None).is_empty() {
                        return Err("ERR The client ID you want redirect to does not exist".into());
                    }
                }
                _ => return Err("ERR syntax error".to_owned()),
            }
        }
        Ok(asked)
    }
}

/// Adds `new` to the known prefixes. Fails if any two overlap.
fn joined(mut known: BTreeSet<Bytes>, new: Vec<Bytes>) -> Result<BTreeSet<Bytes>, String> {
    let overlap = |one: &Bytes, other: &Bytes| one.starts_with(other) || other.starts_with(one);
    let wrong = |one: &Bytes, what: &str, other: &Bytes| {
        format!(
            "ERR Prefix '{}' overlaps with {what} prefix '{}'. Prefixes for a single client must not \
             overlap.",
            to_text(one),
            to_text(other)
        )
    };
    for (place, one) in new.iter().enumerate() {
        if let Some(other) = known.iter().find(|other| overlap(one, other)) {
            return Err(wrong(one, "an existing", other));
        }
        if let Some(other) = new[place + 1..].iter().find(|other| overlap(one, other)) {
            return Err(wrong(one, "another provided", other));
        }
    }
    if new.is_empty() {
        known.insert(Bytes::new());
    }
    known.extend(new);
    Ok(known)
}

#[cfg(test)]
mod tests {
    use kontiki_kv::command::parse;

    use super::*;

    #[test]
    fn a_script_reads_unless_its_calls_name_other_commands() {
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
