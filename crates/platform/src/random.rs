//! The operating system's random source.

use std::io;

/// Returns a random number from the operating system.
///
/// # Errors
/// Fails if the operating system's random source is unavailable.
pub fn random_u64() -> io::Result<u64> {
    getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
}

/// Returns 128 random bits in hexadecimal, for use as a password.
///
/// # Errors
/// See [`random_u64`].
pub fn random_token() -> io::Result<String> {
    Ok(format!("{:016x}{:016x}", random_u64()?, random_u64()?))
}
