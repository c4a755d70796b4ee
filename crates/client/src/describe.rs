//! The store's Redis settings, users and last backup, for the command line.

use kontiki_net::proto::{DescribeStoreRequest, DescribeStoreResponse};
use tonic::{Code, Response};

use crate::client::Client;
use crate::error::Error;
use crate::nodes::Node;
use crate::retry::Kind;

impl Client {
    /// Describes the store. Returns `None` if the node is older than 0.5.0.
    ///
    /// # Errors
    /// [`Error::MayRetry`] if no node responds in time.
    #[doc(hidden)]
    pub async fn describe(
        &self,
        settings: &[&str],
        with_users: bool,
    ) -> Result<Option<DescribeStoreResponse>, Error> {
        let attempt = |node: Node, request| async move {
            match node.kv().describe_store(request).await {
                Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                response => response.map(|response| response.map(Some)),
            }
        };
        let settings = settings.iter().map(|&name| name.to_owned()).collect();
        self.call(Kind::Idempotent, DescribeStoreRequest { settings, with_users }, attempt).await
    }
}
