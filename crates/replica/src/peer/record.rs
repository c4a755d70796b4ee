//! The peer messages that spread the [cluster record](crate::record).

use kontiki_commands::command::record::ClusterRecord;
use kontiki_commands::command::settings::SettingValues;
use kontiki_types::codec::{self, fields, tagged};

use super::{BootId, FrameBuilder, RECORD};

/// The version of the encoding.
pub(super) const FORMAT: u8 = 1;

/// The part of a node's gossip that needs cluster version 7.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordReport {
    pub(crate) boot_id: BootId,
    /// The version of its record.
    pub(crate) version: u64,
    /// The cluster-wide settings in its configuration.
    pub(crate) files: SettingValues,
    /// Whether it has clients with `CLIENT TRACKING`, who wait for its invalidations.
    pub(crate) has_tracking_clients: bool,
}

#[derive(Debug)]
pub(crate) enum RecordMessage {
    Report {
        report: RecordReport,
    },
    /// The sender's record, for a node that lacks it.
    Record {
        record: ClusterRecord,
    },
    /// The version that the recipient needs before it may accept the frame's later answers.
    Required {
        version: u64,
    },
}

fields!(BootId { incarnation, boot });
fields!(RecordReport { boot_id, version, files, has_tracking_clients });
tagged!(RecordMessage, "record message", {
    1 => Report { report }
    2 => Record { record }
    3 => Required { version }
});

impl FrameBuilder {
    pub(crate) fn record(&mut self, message: &RecordMessage) {
        self.message(RECORD, |out| out.extend(codec::to_bytes(FORMAT, message)));
    }
}
