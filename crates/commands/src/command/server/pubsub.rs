//! Table entries of the pub/sub commands. Only transactions and scripts log their messages.

use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::txn::publish::Publish;

pub(crate) const COMMANDS: &[&Entry] = &[
    &PSUBSCRIBE,
    &PUBLISH,
    &PUBSUB,
    &PUNSUBSCRIBE,
    &SPUBLISH,
    &SSUBSCRIBE,
    &SUBSCRIBE,
    &SUNSUBSCRIBE,
    &UNSUBSCRIBE,
];

const SUBSCRIBE_FLAGS: &[Flag] = &[Flag::Pubsub, Flag::Noscript, Flag::Loading, Flag::Stale];
const PUBLISH_FLAGS: &[Flag] = &[Flag::Pubsub, Flag::Loading, Flag::Stale, Flag::Fast];
const INTROSPECTION_FLAGS: &[Flag] = &[Flag::Pubsub, Flag::Loading, Flag::Stale];

const PSUBSCRIBE: Entry = Entry::new("psubscribe", -2, Group::Pubsub, "2.0.0")
    .flags(SUBSCRIBE_FLAGS)
    .categories(&[Category::Pubsub])
    .syntax("(pattern:pattern)...")
    .doc("O(N) in the number of patterns", "Subscribes to the channels that match glob patterns.");

const PUBLISH: Entry = Entry::new("publish", 3, Group::Pubsub, "2.0.0")
    .flags(PUBLISH_FLAGS)
    .categories(&[Category::Pubsub])
    .syntax("channel message")
    .also::<Publish>()
    .doc(
        "O(N+M) in the number of subscribers and that of all patterns",
        "Publishes a message to a channel.",
    )
    .differs(
        "Counts the subscribers on all reachable nodes. For a cluster client, except in a script, \
         counts those on this node.",
    );

const PUBSUB: Entry = Entry::new("pubsub", -2, Group::Pubsub, "2.8.0")
    .doc("by subcommand", "Inspects subscriptions.")
    .subcommands(&[
        Entry::new("pubsub|channels", -2, Group::Pubsub, "2.8.0")
            .flags(INTROSPECTION_FLAGS)
            .categories(&[Category::Pubsub])
            .syntax("[pattern]")
            .doc("O(N) in the number of channels", "Lists the channels that have subscribers."),
        Entry::new("pubsub|help", 2, Group::Pubsub, "6.2.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .doc("O(1)", "Lists the subcommands of PUBSUB."),
        Entry::new("pubsub|numpat", 2, Group::Pubsub, "2.8.0")
            .flags(INTROSPECTION_FLAGS)
            .categories(&[Category::Pubsub])
            .doc("O(1)", "Counts the patterns that have subscribers."),
        Entry::new("pubsub|numsub", -2, Group::Pubsub, "2.8.0")
            .flags(INTROSPECTION_FLAGS)
            .categories(&[Category::Pubsub])
            .syntax("[channel...]")
            .doc("O(N) in the number of channels named", "Counts the subscribers of channels."),
        Entry::new("pubsub|shardchannels", -2, Group::Pubsub, "7.0.0")
            .flags(INTROSPECTION_FLAGS)
            .categories(&[Category::Pubsub])
            .syntax("[pattern]")
            .doc(
                "O(N) in the number of shard channels",
                "Lists the shard channels that have subscribers.",
            ),
        Entry::new("pubsub|shardnumsub", -2, Group::Pubsub, "7.0.0")
            .flags(INTROSPECTION_FLAGS)
            .categories(&[Category::Pubsub])
            .syntax("[shardchannel...]")
            .doc(
                "O(N) in the number of shard channels named",
                "Counts the subscribers of shard channels.",
            ),
    ]);

const PUNSUBSCRIBE: Entry = Entry::new("punsubscribe", -1, Group::Pubsub, "2.0.0")
    .flags(SUBSCRIBE_FLAGS)
    .categories(&[Category::Pubsub])
    .syntax("[pattern...]")
    .doc("O(N) in the number of patterns", "Unsubscribes from the given patterns, or from all.");

const SPUBLISH: Entry = Entry::new("spublish", 3, Group::Pubsub, "7.0.0")
    .flags(PUBLISH_FLAGS)
    .categories(&[Category::Pubsub])
    .keys(&[KeySpec::new("not_key", 1, 0, 1)])
    .syntax("shardchannel message")
    .doc("O(N) in the number of subscribers", "Publishes a message to a shard channel.")
    .differs("Accepted by any node, regardless of the channel's slot.");

const SSUBSCRIBE: Entry = Entry::new("ssubscribe", -2, Group::Pubsub, "7.0.0")
    .flags(SUBSCRIBE_FLAGS)
    .categories(&[Category::Pubsub])
    .keys(&[KeySpec::new("not_key", 1, -1, 1)])
    .syntax("shardchannel...")
    .doc("O(N) in the number of shard channels", "Subscribes to shard channels.")
    .differs("Accepted by any node, regardless of the channels' slots.");

const SUBSCRIBE: Entry = Entry::new("subscribe", -2, Group::Pubsub, "2.0.0")
    .flags(SUBSCRIBE_FLAGS)
    .categories(&[Category::Pubsub])
    .syntax("channel...")
    .doc("O(N) in the number of channels", "Subscribes to channels.");

const SUNSUBSCRIBE: Entry = Entry::new("sunsubscribe", -1, Group::Pubsub, "7.0.0")
    .flags(SUBSCRIBE_FLAGS)
    .categories(&[Category::Pubsub])
    .keys(&[KeySpec::new("not_key", 1, -1, 1)])
    .syntax("[shardchannel...]")
    .doc(
        "O(N) in the number of shard channels",
        "Unsubscribes from the given shard channels, or from all.",
    );

const UNSUBSCRIBE: Entry = Entry::new("unsubscribe", -1, Group::Pubsub, "2.0.0")
    .flags(SUBSCRIBE_FLAGS)
    .categories(&[Category::Pubsub])
    .syntax("[channel...]")
    .doc("O(N) in the number of channels", "Unsubscribes from the given channels, or from all.");
