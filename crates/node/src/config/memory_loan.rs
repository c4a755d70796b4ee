//! The free memory that the key tables may use beyond their share.
//!
//! Evicting some rows frees no whole pages, so the allocator can reuse their memory only for other
//! rows. The loan is therefore recalled by emptying the tables.

/// The least memory that is never lent. It absorbs a burst of large requests until the next sample.
const RESERVE_BYTES_MIN: u64 = 96 << 20;

/// The samples after a recall in which nothing is lent, so that other components can grow first.
const COOLDOWN_SAMPLES: u32 = 60;

#[derive(Debug, Default)]
pub(super) struct Loan {
    /// The largest size of the tables since they were last empty.
    peak: u64,
    is_recalled: bool,
    cooldown: u32,
}

impl Loan {
    /// Returns the limit for the key tables, or `None` for their share. It takes the size and limit
    /// of the process, and the size and share of the tables.
    pub(super) fn limit(
        &mut self,
        (resident, memory): (u64, u64),
        (cached, share): (u64, u64),
    ) -> Option<u64> {
        let reserve = (memory / 16 * 3).max(RESERVE_BYTES_MIN);
        self.peak = self.peak.max(cached);
        // Groups exceed their common limit slightly, while one returns memory to another.
        let has_borrowed = self.peak > share + share / 4;
        self.is_recalled |= has_borrowed && resident + reserve / 3 > memory;
        if self.is_recalled {
            let is_recalled = cached > share / 64;
            *self = Self { peak: 0, is_recalled, cooldown: COOLDOWN_SAMPLES };
            return is_recalled.then_some(0);
        }
        self.cooldown = self.cooldown.saturating_sub(1);
        // Lend half, since the other components may grow as well before the next sample. A resident
        // size of 0 is unknown.
        let free = memory.saturating_sub(resident + reserve) / 2;
        let lends = self.cooldown == 0 && resident > 0 && (has_borrowed || free > 0);
        Some(self.peak.max(cached + free)).filter(|limit| lends && *limit > share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples a node of `memory` MiB whose tables have an eighth of it.
    fn limit(loan: &mut Loan, memory: u64, resident: u64, cached: u64) -> Option<u64> {
        let limit = loan.limit((resident << 20, memory << 20), (cached << 20, memory << 17));
        limit.map(|bytes| bytes >> 20)
    }

    #[test]
    fn lends_up_to_reserve_and_recalls_all() {
        let (mut loan, mut cached) = (Loan::default(), 0);
        for _ in 0..20 {
            cached = limit(&mut loan, 512, 100 + cached, cached).unwrap();
        }
        assert_eq!(100 + cached, 415);
        assert_eq!(limit(&mut loan, 512, 470, cached), Some(cached));
        assert_eq!(limit(&mut loan, 512, 490, cached), Some(0));
        assert_eq!(limit(&mut loan, 512, 300, 30), Some(0));
        assert!((0..COOLDOWN_SAMPLES).all(|_| limit(&mut loan, 512, 200, 0).is_none()));
        assert_eq!(limit(&mut loan, 512, 200, 64), Some(172));
    }

    #[test]
    fn small_node_lends_nothing() {
        let mut loan = Loan::default();
        assert!([40, 100, 200].iter().all(|&used| limit(&mut loan, 128, used, 17).is_none()));
    }
}
