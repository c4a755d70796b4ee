//! A group's share of the state of a [live import](kontiki_commands::command::import).

use kontiki_commands::command::import;
use kontiki_types::LogTime;
use kontiki_values::encoding::Cursor;
use kontiki_values::{Row, layout};

use crate::MachineError;
use crate::state::overlay::Overlay;

/// The expiry of page tombstones during an import. It sorts them before the keys in the expiry
/// index, so that collecting pages never has to step over expired keys.
pub(crate) const TOMBSTONE_TIME: LogTime = LogTime(1);

/// The import epoch, which has a row of its own once it is above 0.
#[derive(Debug, Default)]
pub(crate) struct ImportEpoch(u64);

impl ImportEpoch {
    pub(crate) fn decode(row: Option<Row>) -> Result<Self, MachineError> {
        let epoch = row.map_or(Ok(0), |row| Cursor::new(&row.into_bytes()).u64())?;
        Ok(Self(epoch))
    }

    pub(crate) fn get(&self) -> u64 {
        self.0
    }

    #[inline]
    pub(crate) fn is_following(&self) -> bool {
        import::is_following(self.0)
    }

    /// Adopts `epoch` if it is newer, and returns whether it was.
    pub(crate) fn raise(&mut self, epoch: u64, overlay: &mut Overlay) -> bool {
        let is_newer = epoch > self.0;
        if is_newer {
            self.0 = epoch;
            overlay.put(layout::IMPORT_EPOCH, epoch.to_be_bytes().to_vec());
        }
        is_newer
    }
}
