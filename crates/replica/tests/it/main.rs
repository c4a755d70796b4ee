//! Integration tests of several cores with state machines, which exchange frames in memory.

mod blocking;
mod catch_up;
mod change_feed;
mod configurations;
mod drain;
mod gossip;
mod large_replies;
mod notifications;
mod publications;
mod pubsub;
mod quiescence;
mod read_rounds;
mod rejected_writes;
mod routing;
mod speculation;
mod throttle;
mod transactions;
mod versions;
mod world;
