//! `REPLCONF` and `SYNC`, as far as `redis-cli --rdb` uses them.

use bytes::Bytes;
use kontiki_values::Reply;

use crate::connection::Connection;
use crate::connection::args::to_lowercase;
use crate::connection::reply::errors::error;
use crate::connection::step::DispatchStep;

const NO_REPLICATION: &str = "ERR Redis replicas are not supported; `redis-cli --rdb` 6.2 or later \
    and `kontiki export` download an RDB file";

/// A client's progress towards an RDB download.
#[derive(Debug, Default)]
pub(crate) struct SyncState {
    /// Whether the client accepts a file that is delimited by a marker instead of its length.
    accepts_marker: bool,
    /// Whether the client expects no replication stream after the file.
    is_rdb_only: bool,
    is_requested: bool,
}

impl SyncState {
    pub(crate) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Executes `REPLCONF`.
    pub(crate) fn configure(&mut self, options: &[Bytes]) -> Reply {
        for option in options.chunks(2) {
            let [name, value] = option else { return error("ERR syntax error") };
            match (to_lowercase(name).as_str(), to_lowercase(value).as_str()) {
                ("capa", capability) => self.accepts_marker |= capability == "eof",
                ("rdb-only", flag @ ("0" | "1")) => self.is_rdb_only = flag == "1",
                _ => return error(NO_REPLICATION),
            }
        }
        Reply::Ok
    }
}

impl Connection {
    /// Executes `SYNC`, which hands the socket to the driver once all earlier replies are written.
    pub(crate) fn sync(&mut self) -> DispatchStep {
        if !(self.sync.accepts_marker && self.sync.is_rdb_only) {
            return DispatchStep::Reply(error(NO_REPLICATION));
        }
        self.sync.is_requested = true;
        self.client.close();
        DispatchStep::Silent
    }
}
