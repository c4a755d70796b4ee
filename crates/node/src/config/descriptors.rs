//! The file descriptor budget.
//!
//! A node without free descriptors can neither read its state nor append to its log, so files take
//! priority and connections get the remainder. Each listener counts its connections, and
//! immediately closes any beyond its limit.

use kontiki_platform::process;
use tracing::warn;

use crate::config::settings::Settings;

/// The share of descriptors reserved for files and internal use, as a divisor, followed by its
/// bounds. A compaction may read 130 tables at once, and each peer takes about four sockets.
const FILES_DIVISOR: usize = 4;
const FILES_MIN: usize = 96;
const FILES_MAX: usize = 640;
/// The HTTP connection limit, which is plenty for health checks and a few scrapers.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = 256;
/// The minimum connection limit of a port, however low the descriptor limit is.
const CONNECTIONS_MIN: usize = 8;

/// The allocation of descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Descriptors {
    /// The number of SSTables kept open.
    pub(crate) tables: usize,
    pub(crate) resp: usize,
    /// The highest `maxclients` that the descriptor limit allows.
    pub(crate) resp_max: usize,
    pub(crate) grpc: usize,
    pub(crate) http: usize,
}

impl Descriptors {
    /// Divides `limit` descriptors, given the configured limits for Redis (`resp`) and gRPC
    /// (`grpc`) connections.
    fn allocate(limit: usize, resp: usize, grpc: usize) -> Self {
        let files = (limit / FILES_DIVISOR).clamp(FILES_MIN, FILES_MAX);
        let tables = files * 2 / 5;
        let remaining = limit.saturating_sub(files);
        let http = HTTP_CONNECTIONS_MAX;
        if resp.saturating_add(grpc).saturating_add(http) <= remaining {
            return Self { tables, resp, resp_max: remaining - grpc - http, grpc, http };
        }
        let share = |configured: usize, cap: usize| configured.min(cap.max(CONNECTIONS_MIN));
        let http = share(http, remaining / 16);
        let grpc = share(grpc, remaining / 4);
        let resp_max = remaining.saturating_sub(http + grpc).max(CONNECTIONS_MIN);
        Self { tables, resp: resp.min(resp_max), resp_max, grpc, http }
    }

    /// Raises the process's descriptor limit as far as possible, and lowers the connection limits
    /// to fit beside the files. Logs a warning if it lowers any.
    pub(crate) fn apply(settings: &mut Settings) -> Self {
        let limit = raise_file_limit();
        let (resp, grpc) = (settings.maxclients, settings.grpc_limits.connections_max);
        let shares = Self::allocate(limit, resp, grpc);
        if shares.resp < resp || shares.grpc < grpc {
            warn!(
                limit,
                maxclients = shares.resp,
                grpc_connections_max = shares.grpc,
                http_connections_max = shares.http,
                "connection limits lowered to fit the open file limit; raise the hard limit \
                 (`ulimit -Hn`, or LimitNOFILE= in systemd) to {} to allow the configured number \
                 of connections",
                resp.saturating_add(grpc) + HTTP_CONNECTIONS_MAX + FILES_MAX
            );
        }
        settings.maxclients = shares.resp;
        settings.grpc_limits.connections_max = shares.grpc;
        shares
    }
}

/// Raises the descriptor limit as far as the system allows, and returns the effective limit.
fn raise_file_limit() -> usize {
    if let Err(error) = process::raise_file_limit(u64::MAX) {
        warn!(%error, "cannot raise the open file limit");
    }
    usize::try_from(process::file_limit()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_limit_keeps_configured_values() {
        let shares = Descriptors::allocate(1 << 20, 10_000, 4096);
        assert_eq!(
            (shares.resp, shares.grpc, shares.http, shares.tables),
            (10_000, 4096, 256, 256)
        );
        assert!(shares.resp_max > 1_000_000);
        assert_eq!(Descriptors::allocate(usize::MAX, 10_000, 4096).resp, 10_000);
    }

    #[test]
    fn connections_get_remaining_descriptors() {
        for limit in [256, 300, 1024, 4096, 10_000, 14_000, 16_000] {
            let shares = Descriptors::allocate(limit, 10_000, 4096);
            let Descriptors { tables, resp, grpc, http, .. } = shares;
            let files = (limit / FILES_DIVISOR).clamp(FILES_MIN, FILES_MAX);
            assert!(resp + grpc + http + files <= limit, "{limit}: {shares:?}");
            assert!(tables < files && resp > grpc && grpc > http && http >= CONNECTIONS_MIN);
        }
        let few = Descriptors::allocate(1024, 100, 50);
        assert_eq!((few.resp, few.grpc, few.http), (100, 50, 256));
    }

    #[test]
    fn low_limit_keeps_minimum_per_port() {
        let shares = Descriptors::allocate(16, 10_000, 4096);
        assert_eq!((shares.resp, shares.grpc, shares.http), (8, 8, 8));
    }
}
