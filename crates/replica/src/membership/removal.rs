//! The verdict on peers that reject this node as removed.
//!
//! A removal can be undone, so one rejection proves nothing: the peer may have an outdated roster.

use std::time::Duration;

use kontiki_types::Instant;

/// The time for which rejections must persist. A restarted peer has the current roster by then.
const PERSISTENCE: Duration = Duration::from_secs(3);

/// The current series of rejections.
#[derive(Debug, Default)]
pub(crate) struct Rejections {
    first_and_last: Option<(Instant, Instant)>,
}

impl Rejections {
    /// Records a rejection, and returns whether the node must exit. `has_leader` is whether it hears
    /// from the leader of the metadata group, which would tell it of a removal.
    pub(crate) fn record(&mut self, has_leader: bool, now: Instant) -> bool {
        let series = self.first_and_last.filter(|(_, last)| now.since(*last) < PERSISTENCE);
        let first = series.filter(|_| !has_leader).map_or(now, |(first, _)| first);
        self.first_and_last = Some((first, now));
        now.since(first) >= PERSISTENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_persistent_rejections_without_a_leader_count() {
        let exits_at = |seconds: &[u64], has_leader| {
            let mut rejections = Rejections::default();
            seconds
                .iter()
                .copied()
                .find(|at| rejections.record(has_leader, Instant(at * 1_000_000)))
        };
        assert_eq!(exits_at(&[1, 2, 3, 4, 5], false), Some(4));
        assert_eq!(exits_at(&[1, 2, 3, 4, 5], true), None);
        assert_eq!(exits_at(&[1, 2, 60, 61], false), None);
    }
}
