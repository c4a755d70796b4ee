//! Policies for removing an entry to which consumer groups still refer.

use bytes::Bytes;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;
use kontiki_values::collection::stream::{Group, Id, Stream};

use crate::Meter;
use crate::budget::ELEMENT_STEPS;
use crate::command::framework::args::is;

/// The treatment of an entry that a consumer group has not acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RemovalPolicy {
    /// KEEPREF: it is removed, and stays in the pending entries lists.
    #[default]
    KeepReferences,
    /// DELREF: it is also removed from those lists.
    DeleteReferences,
    /// ACKED: it is not removed.
    OnlyAcknowledged,
}

tagged!(RemovalPolicy, "removal policy", {
    0 => KeepReferences {}
    1 => DeleteReferences {}
    2 => OnlyAcknowledged {}
});

impl RemovalPolicy {
    pub(super) fn from_name(argument: &Bytes) -> Option<Self> {
        let options = [
            ("KEEPREF", Self::KeepReferences),
            ("DELREF", Self::DeleteReferences),
            ("ACKED", Self::OnlyAcknowledged),
        ];
        options.into_iter().find(|(name, _)| is(argument, name)).map(|(_, policy)| policy)
    }

    /// Applies the policy to the groups of a stream. Returns whether the entry may be removed.
    pub(super) fn release(
        self,
        meter: Meter<'_>,
        stream: &mut Stream,
        id: Id,
    ) -> Result<bool, Reply> {
        if self == Self::KeepReferences {
            return Ok(true);
        }
        // Entries times groups can far exceed the size of both the request and the stream.
        meter.work((stream.groups().len() as u64 + 1) * ELEMENT_STEPS / 16)?;
        let is_pending = |group: &&Group| group.get(id).is_some();
        if self == Self::OnlyAcknowledged {
            return Ok(stream.groups().iter().all(|group| id <= group.last && !is_pending(&group)));
        }
        let groups: Vec<Group> = stream.groups().iter().filter(is_pending).cloned().collect();
        for mut group in groups {
            meter.work(ELEMENT_STEPS)?;
            group.remove(id);
            stream.set_group(group);
        }
        Ok(true)
    }
}
