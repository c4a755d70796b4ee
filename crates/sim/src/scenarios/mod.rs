//! Targeted fault scenarios, with their workloads and final checks.

mod automatic_membership;
mod blocking;
mod bootstrap;
pub mod contention;
mod load;
mod power_loss;
mod random_faults;
mod registers;
mod shared_expiry;
mod shared_reads;
mod upgrade;

pub use automatic_membership::AutomaticMembership;
pub use blocking::BlockedClients;
pub use bootstrap::Bootstrap;
pub use load::{LOST, Load};
pub use power_loss::{DataLoss, PowerLoss, PowerLossStats};
pub use random_faults::RandomFaults;
pub use registers::Registers;
pub use shared_expiry::SharedExpiry;
pub use shared_reads::SharedReads;
pub use upgrade::{PREVIOUS_VERSION, Upgrade};
