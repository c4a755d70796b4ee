//! Storage backends for job input and output: directories, object stores and Kontiki stores.

pub(crate) mod directories;
pub mod objects;
#[doc(hidden)]
pub mod scratch;
pub mod store;
