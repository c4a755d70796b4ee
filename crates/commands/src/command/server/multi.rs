//! Table entries of the transaction commands: MULTI, EXEC, DISCARD, WATCH and UNWATCH.

use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::txn::watch::WatchAbsent;
use crate::command::txn::writes::AssignVersion;

pub(crate) const COMMANDS: &[&Entry] = &[&DISCARD, &EXEC, &MULTI, &UNWATCH, &WATCH];

const DISCARD: Entry = Entry::new("discard", 1, Group::Transactions, "2.0.0")
    .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::AllowBusy])
    .categories(&[Category::Transaction])
    .doc(
        "O(N) in the number of commands queued",
        "Aborts a transaction and drops its queued commands.",
    );

const EXEC: Entry = Entry::new("exec", 1, Group::Transactions, "1.2.0")
    .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale, Flag::SkipSlowlog])
    .categories(&[Category::Transaction])
    .also::<AssignVersion>()
    .doc("as the commands queued", "Executes the queued commands atomically.");

const MULTI: Entry = Entry::new("multi", 1, Group::Transactions, "1.2.0")
    .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::AllowBusy])
    .categories(&[Category::Transaction])
    .doc("O(1)", "Starts a transaction, which queues commands until EXEC.");

const UNWATCH: Entry = Entry::new("unwatch", 1, Group::Transactions, "2.2.0")
    .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::AllowBusy])
    .categories(&[Category::Transaction])
    .doc("O(1)", "Stops watching all keys.");

const WATCH: Entry = Entry::new("watch", -2, Group::Transactions, "2.2.0")
    .flags(&[Flag::Noscript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::AllowBusy])
    .categories(&[Category::Transaction])
    .keys(&[KeySpec::new("RO", 1, -1, 1)])
    .syntax("key...")
    .also::<WatchAbsent>()
    .doc("O(N) in the number of keys", "Watches keys, so that EXEC aborts if any of them changes.");
