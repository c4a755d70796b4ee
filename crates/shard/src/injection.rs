//! Bug injection for mutation tests (see `kontiki_types::injection`).
//!
//! The simulator injects a bug process-wide. This crate's tests inject it per thread, to verify
//! that the model checker detects it. In all other builds, [`injected`] is constant `false` and
//! compiles away.

pub(crate) use kontiki_types::injection::InjectedBug;
#[cfg(not(test))]
pub(crate) use kontiki_types::injection::injected;

#[cfg(test)]
pub(crate) use per_thread::{InjectionGuard, injected};

#[cfg(test)]
mod per_thread {
    use std::cell::Cell;

    use super::InjectedBug;

    thread_local! {
        static INJECTED: Cell<Option<InjectedBug>> = const { Cell::new(None) };
    }

    /// Returns whether this bug is injected.
    pub(crate) fn injected(bug: InjectedBug) -> bool {
        INJECTED.get() == Some(bug)
    }

    /// A guard that injects a bug into the current thread until it is dropped.
    pub(crate) struct InjectionGuard(());

    impl InjectionGuard {
        pub(crate) fn new(bug: InjectedBug) -> Self {
            INJECTED.set(Some(bug));
            Self(())
        }
    }

    impl Drop for InjectionGuard {
        fn drop(&mut self) {
            INJECTED.set(None);
        }
    }
}
