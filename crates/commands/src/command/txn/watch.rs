//! The write by which `WATCH` gives absent keys versions of their own (rule "key versions").

use bytes::Bytes;
use kontiki_values::Reply;

use crate::AccessMut;
use crate::command::framework::declare::{WriteCommand, command};

/// The flag in the version of an absent or expired key, from cluster version 4 on. It thus also
/// shows that the key's group accepts [`WatchAbsent`].
pub const ABSENT_VERSION: u64 = 1 << 62;

command! {
    /// Sets a watch marker on each absent key, and returns the versions of all keys.
    write 240: WatchAbsent [keys] { keys: Vec<Bytes> }
}

impl WriteCommand for WatchAbsent {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        state.watch_absent(&self.keys);
        let version = |key: &Bytes| Reply::Integer(state.version(key).cast_signed());
        Ok(Reply::Array(self.keys.iter().map(version).collect()))
    }
}
