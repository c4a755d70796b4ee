//! Black-box tests of the state machine: one module per guarantee, and differential tests against
//! Redis.

mod budgets;
mod commands;
mod contradictions;
mod eviction;
mod exactly_once;
mod field_expiry;
mod import;
mod large_strings;
mod legacy_v2;
mod long_writes;
mod migration;
mod order;
mod ownership;
mod participant;
mod recency;
mod register;
mod replay;
mod runs;
mod speculation;
mod storage;
mod support;
mod time;
mod versions;
mod watch;
mod working_set;
