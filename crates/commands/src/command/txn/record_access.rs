//! The effect by which a speculative execution reports its reads to the eviction policies.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::Reply;

use crate::AccessMut;
use crate::command::framework::declare::{WriteCommand, command};

command! {
    /// Records an access to keys, and to cached scripts by their SHA-1.
    write 241: RecordAccess [keys] { keys: Vec<Bytes>, scripts: Vec<Bytes> }
}

impl WriteCommand for RecordAccess {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        self.keys.iter().for_each(|key| state.touch(key));
        self.scripts.iter().for_each(|sha1| state.touch_script(sha1));
        Ok(Reply::Ok)
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}
