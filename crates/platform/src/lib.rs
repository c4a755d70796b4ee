//! The operating system services that differ between Linux and macOS.
//!
//! No other product crate reads `/proc` or tests `target_os`. The public modules state what a
//! function guarantees on both systems. `linux` and `macos` implement the same set of functions, so
//! a port to another system adds one such module.
//!
//! Durable syncs need no function here: on macOS, `File::sync_all` and `File::sync_data` use
//! `F_FULLFSYNC`, which unlike `fsync` also flushes the drive's cache.

pub mod clock;
pub mod directories;
pub mod escape;
pub mod file;
pub mod free_ports;
pub mod memory;
pub mod names;
pub mod process;
pub mod socket;

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
mod posix;
mod random;
mod usage;

pub use random::{random_token, random_u64};

#[cfg(target_os = "linux")]
use linux as os;
#[cfg(target_os = "macos")]
use macos as os;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("Kontiki supports Linux and macOS. On Windows, build it under WSL 2.");
