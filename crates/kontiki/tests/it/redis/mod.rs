//! The Redis interface: commands, scripts, limits and stock client libraries.

mod aborted_exec;
mod administration;
mod apps;
mod client_caching;
mod client_certificates;
mod cluster_clients;
mod cluster_view;
mod connection_order;
mod cross_group;
mod disconnects;
mod functions;
mod http_requests;
mod large_values;
mod later_commands;
mod long_writes;
mod maxmemory;
mod mode;
mod notifications;
mod overload;
mod pipelines;
mod probes;
mod resources;
mod script_effects;
mod script_limits;
mod sentinel;
mod users;
