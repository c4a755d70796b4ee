//! Node crashes and stock Redis clients on a three-node cluster with one group.

mod all_killed;
mod applications;
mod dictionary;
mod empty_directory;
mod garbage;
mod leader_killed;
mod minority;
mod quick_start;
mod stock_clients;
mod syncs;
