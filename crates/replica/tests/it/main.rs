//! Cores through their public interface: several of them exchange frames in memory, with state
//! machines behind them.

mod arrive;
mod bytes_of;
mod key_events;
mod news;
mod publish;
mod quiet;
mod refused;
mod retire;
mod routing;
mod world;
