//! Audit records of bulk operations, which a node sees only as ordinary reads and writes.

use kontiki_net::proto::StatusRequest;
use tonic::Request;
use tonic::metadata::MetadataValue;

use crate::client::Client;
use crate::error::Error;
use crate::nodes::NodeChannel;
use crate::retry::CallKind;

/// The metadata entry of a `Status` call that holds an announcement's words, separated by NUL.
#[doc(hidden)]
pub const AUDIT_METADATA: &str = "kontiki-audit-bin";

impl Client {
    /// Records a bulk operation in a node's audit log. `action` is `backup`, `export`, `restore` or
    /// `import`, followed by its arguments.
    ///
    /// # Errors
    /// See [`Error`]. Fails for other actions, and while the cluster restores a backup at bootstrap.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn announce(&self, action: &[&str]) -> Result<(), Error> {
        let attempt = |node: NodeChannel, words: String| async move {
            let mut request = Request::new(StatusRequest {});
            let words = MetadataValue::from_bytes(words.as_bytes());
            request.metadata_mut().insert_bin(AUDIT_METADATA, words);
            node.kv().status(request).await
        };
        self.call(CallKind::Idempotent, action.join("\0"), attempt).await.map(drop)
    }
}
