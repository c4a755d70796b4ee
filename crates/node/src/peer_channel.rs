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
    connect_lazy(address, security.token(), security.tls.as_ref(), connect_timeout)
}
