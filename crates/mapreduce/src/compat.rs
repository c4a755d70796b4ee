//! Aliases that keep the paths of released versions working.

#[deprecated(note = "moved to `rpc::access`")]
pub mod access {
    pub use crate::rpc::access::*;
}

#[deprecated(note = "moved to `job::description`")]
pub mod description {
    pub use crate::job::description::*;
}

#[deprecated(note = "moved to `output::destination`")]
pub mod destination {
    pub use crate::output::destination::*;
}

#[deprecated(note = "moved to `text::generate`")]
pub mod generate {
    pub use crate::text::generate::*;
}

#[deprecated(note = "moved to `job::registry`")]
pub mod jobs {
    pub use crate::job::registry::*;
}

#[deprecated(note = "moved to `text::tokenizer`")]
pub mod letters {
    pub use crate::text::tokenizer::*;
}

#[deprecated(note = "moved to `output::names`")]
pub mod names {
    pub use crate::output::names::*;
}

#[deprecated(note = "moved to `storage::objects`")]
pub mod objects {
    pub use crate::storage::objects::*;
}

#[deprecated(note = "moved to `rpc::proto`")]
pub mod proto {
    pub use crate::rpc::proto::*;
}

#[deprecated(note = "moved to `output::results`")]
pub mod results {
    pub use crate::output::results::*;
}

#[deprecated(note = "moved to `job::spec`")]
pub mod spec {
    pub use crate::job::spec::*;
}

#[deprecated(note = "moved to `storage::store`")]
pub mod store {
    pub use crate::storage::store::*;
}
