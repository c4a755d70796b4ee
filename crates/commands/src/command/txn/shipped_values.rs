//! The execution of [`Read::WithValues`]: a read over a group's own keys and the values that were
//! shipped with it.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::{BadBytes, Reply, Rules};

use super::values::{TransferredValue, Values};
use crate::command::framework::error;
use crate::command::{Read, ScanPosition};
use crate::{Access, Meter, Record};

pub(crate) fn execute(
    read: &Read,
    values: &[(Bytes, Option<TransferredValue>)],
    local: &dyn Access,
) -> Reply {
    let record = |shipped: &TransferredValue| -> Result<Record, BadBytes> {
        Ok(Record { value: shipped.value()?, expires: shipped.expires, version: shipped.version })
    };
    let records =
        values.iter().map(|(key, value)| Ok((&key[..], value.as_ref().map(record).transpose()?)));
    let Ok(shipped) = records.collect::<Result<_, BadBytes>>() else {
        return error::fixed("ERR malformed value");
    };
    let view = View { local, shipped };
    // This runs in the apply stage, which a long read would stall.
    if read.is_short(&view) { read.execute(&view) } else { Values::PAGED }
}

struct View<'a> {
    local: &'a dyn Access,
    /// Their expiry is not checked: the gateway validates them in their own groups afterwards.
    shipped: BTreeMap<&'a [u8], Option<Record>>,
}

impl Access for View<'_> {
    fn now(&self) -> LogTime {
        self.local.now()
    }

    fn rules(&self) -> Rules {
        self.local.rules()
    }

    fn meter(&self) -> Meter<'_> {
        self.local.meter()
    }

    fn get(&self, key: &[u8]) -> Option<Record> {
        self.shipped.get(key).cloned().unwrap_or_else(|| self.local.get(key))
    }

    fn look_up(&self, key: &[u8]) -> Option<Record> {
        self.shipped.get(key).cloned().unwrap_or_else(|| self.local.look_up(key))
    }

    fn version(&self, key: &[u8]) -> u64 {
        self.local.version(key)
    }

    fn choose(&self, database: Option<u8>) -> Option<u8> {
        self.local.choose(database)
    }

    fn scan(&self, from: ScanPosition, limit: usize) -> Vec<Bytes> {
        self.local.scan(from, limit)
    }

    fn is_damaged(&self, error: BadBytes) {
        self.local.is_damaged(error);
    }

    fn len(&self) -> u64 {
        self.local.len()
    }

    fn random_key(&self, choice: u64) -> Option<Bytes> {
        self.local.random_key(choice)
    }
}
