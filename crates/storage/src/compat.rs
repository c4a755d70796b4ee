//! Aliases that keep the names of released versions working.

/// Renamed items of public modules. Each module re-exports its own.
pub(crate) mod renamed {
    pub mod engine {
        #[deprecated(note = "renamed to `RestoreOutcome`")]
        pub use crate::engine::RestoreOutcome as TakenBack;
    }
}

/// Renamed methods.
mod methods {
    use std::time::Duration;

    use crate::engine::{EngineMeter, MemoryEngine};

    impl EngineMeter {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `set_memory_scale`")]
        pub fn squeeze(&self, percent: u32) {
            self.set_memory_scale(percent)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `pause_background_io`")]
        pub fn hush(&self, duration: Duration) {
            self.pause_background_io(duration)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_background_io_paused`")]
        pub fn is_hushed(&self) -> bool {
            self.is_background_io_paused()
        }
    }

    impl MemoryEngine {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `deep_clone`")]
        pub fn clone_whole(&self) -> Self {
            self.deep_clone()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `inject_failures`")]
        pub fn refuse(&self, calls: u32) {
            self.inject_failures(calls)
        }
    }
}
