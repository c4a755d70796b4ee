//! The hooks through which `kontiki chaos` varies a node's thread interleavings.
//!
//! `KONTIKI_CHAOS_SEED` selects the inline limits. In a build with the feature `plants`, it also
//! delays the hand-overs between threads, and `KONTIKI_CHAOS_BUG` injects a bug into them.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kontiki_apply::scheduler::InlineLimits;
use kontiki_types::injection::{InjectedBug, PLANTABLE, plant};
use kontiki_values::hash64;

static SEED: LazyLock<Option<u64>> =
    LazyLock::new(|| std::env::var("KONTIKI_CHAOS_SEED").ok()?.parse().ok());

/// Returns the limits for inline work.
pub(crate) fn inline_limits() -> InlineLimits {
    SEED.map_or_else(InlineLimits::default, InlineLimits::from_seed)
}

/// Injects the requested bug, in a test build.
pub(crate) fn inject_bug() {
    if PLANTABLE && let Ok(name) = std::env::var("KONTIKI_CHAOS_BUG") {
        plant(InjectedBug::named(&name));
    }
}

/// Marks a hand-over between threads, at which a test build may pause the caller.
#[inline]
pub(crate) fn hand_over() {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    if PLANTABLE && let Some(seed) = *SEED {
        let number = hash64(seed, &COUNT.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        // Mostly short, so that the load stays high.
        match number % 512 {
            0 => std::thread::sleep(Duration::from_micros(number / 512 % 10_000)),
            1..32 => std::thread::sleep(Duration::from_micros(number / 512 % 300)),
            _ => {}
        }
    }
}
