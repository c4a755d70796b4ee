//! The store's Redis settings, users and last backup, for the command line.

use kontiki_net::proto::{DescribeStoreRequest, DescribeStoreResponse};

use crate::client::Client;
use crate::error::Error;
use crate::nodes::NodeChannel;
use crate::retry::CallKind;

impl Client {
    /// Describes the store.
    ///
    /// # Errors
    /// [`Error::MayRetry`] if no node responds in time.
    #[doc(hidden)]
    pub async fn describe(
        &self,
        settings: &[&str],
        with_users: bool,
    ) -> Result<DescribeStoreResponse, Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.kv().describe_store(request).await };
        let settings = settings.iter().map(|&name| name.to_owned()).collect();
        self.call(CallKind::Idempotent, DescribeStoreRequest { settings, with_users }, attempt)
            .await
    }
}
