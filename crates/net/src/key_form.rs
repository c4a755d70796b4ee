//! Key encoding of `Batch` and `Transaction` calls.

use tonic::Request;
use tonic::metadata::MetadataValue;

/// The metadata entry that marks stored keys.
const STORED_KEYS: &str = "kontiki-stored-keys";

/// The encoding of a request's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyForm {
    /// Keys of database 0. Reserved prefixes are refused.
    Client,
    /// Keys as the store keeps them, with the prefix of their database. Only a restore needs them.
    Stored,
}

impl KeyForm {
    /// Returns a request whose keys have this form.
    pub fn request<T>(self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if self == Self::Stored {
            request.metadata_mut().insert(STORED_KEYS, MetadataValue::from_static("1"));
        }
        request
    }

    /// Returns the form of a request's keys.
    pub fn of<T>(request: &Request<T>) -> Self {
        if request.metadata().contains_key(STORED_KEYS) { Self::Stored } else { Self::Client }
    }
}
