//! Sorted sets.

pub(super) mod adding;
pub(super) mod blocking;
pub(super) mod combine;
pub(super) mod members;
pub(super) mod pop;
pub(super) mod range;
pub(super) mod select;
pub(super) mod span;

use crate::collection::sorted_set::Scored;
use crate::command::typed::bulk;
use crate::{Meter, Reply};

/// The answer with these members, and with their scores if they are wanted.
fn answer<'a>(
    meter: Meter<'_>,
    members: impl Iterator<Item = &'a Scored>,
    with_scores: bool,
) -> Result<Reply, Reply> {
    let name = |member: &Scored| bulk(&member.name);
    if with_scores {
        meter
            .collect_pairs(members.map(|one| (name(one), Reply::Double(one.score))))
            .map(Reply::Pairs)
    } else {
        meter.collect(members.map(name)).map(Reply::Array)
    }
}
