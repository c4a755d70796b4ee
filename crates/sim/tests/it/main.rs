//! The simulator's integration tests. `KONTIKI_SEED=N` runs a single seed.

mod chaos;
mod consistency_check;
mod mapreduce;
mod labs;
mod linearizability;
mod power_loss;
mod store;
mod swarm;
mod timeline;
mod upgrade;
mod blocking;
