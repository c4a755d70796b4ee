//! The speculation that the running script works on.
//!
//! `redis.call` is created once per interpreter, because creating a Lua function costs about as
//! much as a short script. It must therefore be `'static`, and reaches the borrowed speculation
//! through this cell.

#![expect(unsafe_code, reason = "erases the lifetime of a borrow for the duration of a call")]

use std::cell::Cell;
use std::ptr::NonNull;

use kontiki_commands::Speculation;

/// A cell that holds a mutable borrow of a [`Speculation`] while a script runs.
#[derive(Default)]
pub(crate) struct CurrentSpeculation(Cell<Option<NonNull<()>>>);

impl CurrentSpeculation {
    /// Makes `speculation` available to [`CurrentSpeculation::with`] while `work` runs.
    pub(crate) fn scope<T>(
        &self,
        speculation: &mut Speculation<'_>,
        work: impl FnOnce() -> T,
    ) -> T {
        let _restore = self.replace(Some(NonNull::from(speculation).cast()));
        work()
    }

    /// Calls `work` with the speculation. Returns `None` outside a scope, and in a nested call.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Speculation<'_>) -> T) -> Option<T> {
        let restore = self.replace(None);
        // SAFETY: the cell holds a pointer only while `scope` borrows its target mutably, and the
        // pointer is out of the cell until `work` returns, so this reference is unique. `work` is
        // generic over both lifetimes, so it can neither keep the reference nor store a shorter
        // borrow in the speculation.
        let speculation = unsafe { restore.previous?.cast::<Speculation<'_>>().as_mut() };
        Some(work(speculation))
    }

    fn replace(&self, pointer: Option<NonNull<()>>) -> Restore<'_> {
        Restore { cell: self, previous: self.0.replace(pointer) }
    }
}

/// A guard that restores the cell's previous content, also on a panic.
struct Restore<'a> {
    cell: &'a CurrentSpeculation,
    previous: Option<NonNull<()>>,
}

impl Drop for Restore<'_> {
    fn drop(&mut self) {
        self.cell.0.set(self.previous);
    }
}
