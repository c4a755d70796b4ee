//! Node settings, and the limits and addresses derived from them.

pub(crate) mod advertise;
pub(crate) mod byte_size;
pub(crate) mod descriptors;
pub(crate) mod listeners;
pub(crate) mod management;
pub(crate) mod memory;
mod memory_loan;
pub(crate) mod settings;
pub(crate) mod validation;
