//! The simulator's integration tests. `KONTIKI_SEED=N` runs a single seed.

mod blocking;
mod chaos;
mod consistency_check;
mod labs;
mod linearizability;
mod mapreduce;
mod membership;
mod oracle;
mod power_loss;
mod store;
mod swarm;
mod timeline;
mod upgrade;
