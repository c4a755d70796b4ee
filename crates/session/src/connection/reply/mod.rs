//! The construction, encoding and size limit of replies.

pub(crate) mod encode;
pub(crate) mod errors;
pub(crate) mod size;
