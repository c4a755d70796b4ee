//! Authenticated gRPC channels to other nodes.

use std::time::Duration;

use kontiki_net::{Authenticated, LiveSecurity, SecurityError, connect_lazy};

/// Opens a lazy channel to another node, authenticated with this node's secret or password.
pub(crate) fn channel(
    security: &LiveSecurity,
    address: &str,
    connect_timeout: Duration,
) -> Result<Authenticated, SecurityError> {
    let security = security.outbound();
    let token = security.secret.as_ref().or(security.password.as_ref());
    connect_lazy(address, token, security.tls.as_ref(), connect_timeout)
}
