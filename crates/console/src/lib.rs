//! The web console's front end, and the parts of its API that do not depend on a node.
//!
//! The pages are plain ES modules in `web/`, embedded at compile time. They have no build step, so
//! building Kontiki needs only cargo. A node, `kontiki up` and the simulator supply the data.

mod api;
mod assets;
mod guard;
pub mod raft;

pub use api::{ApiError, Credentials, respond, wants_stream};
pub use assets::{STYLESHEET, pages, replay_page};
pub use guard::{check_host, guard};
