//! The description of the store for the command line.

use kontiki_kv::command::users::{self, AllUsers, Home};
use kontiki_net::proto::{DescribeStoreRequest, DescribeStoreResponse};
use kontiki_replica::host::{AccessControl, ServerConfig};
use tonic::Status;

use crate::grpc::service::{KvService, error_reply_status};
use crate::metadata::value;

impl KvService {
    pub(super) async fn description(
        &self,
        request: DescribeStoreRequest,
    ) -> Result<DescribeStoreResponse, Status> {
        let node = &*self.0;
        let setting = |name: String| node.config_get(&[name.into()]).pop().unwrap_or_default().1;
        let mut response = DescribeStoreResponse {
            settings: request.settings.into_iter().map(setting).collect(),
            has_password: node.authenticate(users::DEFAULT, b"").is_some(),
            last_backup_ms: value(node.control.metadata.own().backup),
            ..DescribeStoreResponse::default()
        };
        if request.with_users {
            let reply = self.read(AllUsers { home: Home }.into()).await?;
            response.users = users::split_reply(reply).map_err(error_reply_status)?.1.to_bytes();
        }
        Ok(response)
    }
}
