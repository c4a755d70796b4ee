//! Job definitions: the application, its serialized description, and the custom job registry.

pub mod completion;
pub mod description;
pub(crate) mod payload;
pub(crate) mod profile;
pub mod registry;
pub mod spec;
