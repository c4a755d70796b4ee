//! Sorted set commands.

pub(crate) mod add;
pub(crate) mod blocking;
pub(crate) mod combine;
pub(crate) mod count_remove;
pub(crate) mod members;
pub(crate) mod pop;
pub(crate) mod range;
pub(crate) mod range_query;

use kontiki_values::Reply;
use kontiki_values::collection::sorted_set::Scored;

use crate::Meter;
use crate::command::framework::typed::bulk;

/// Builds a reply of members, optionally with their scores.
fn members_reply<'a>(
    meter: Meter<'_>,
    members: impl Iterator<Item = &'a Scored>,
    with_scores: bool,
) -> Result<Reply, Reply> {
    let name = |member: &Scored| bulk(&member.name);
    if with_scores {
        meter
            .collect_pairs(members.map(|member| (name(member), Reply::Double(member.score))))
            .map(Reply::Pairs)
    } else {
        meter.collect(members.map(name)).map(Reply::Array)
    }
}
