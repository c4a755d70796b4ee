//! Bindings to the extensions of the Lua VM in `lua/kontiki.c`: metering and read-only tables.

#![expect(unsafe_code, reason = "calls foreign functions")]

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ptr;

use mlua::{Function, Lua, Result};
use mlua_sys::lua_State;

/// Bytes that cost one unit of fuel to copy or scan. A unit is about one VM instruction.
pub(crate) const BYTES_PER_FUEL: usize = 16;

/// The limits that the VM enforces. The VM calls these in the middle of its work, so they must not
/// use the interpreter.
pub(crate) trait Limits {
    /// Returns the heap size up to which [`Limits::grow`] need not be called.
    fn heap_granted(&self) -> &Cell<usize>;

    /// Returns the heap size that [`Limits::grow`] will never exceed.
    fn heap_max(&self) -> usize;

    /// Calls [`refuel`], or returns `false` if the script has to stop.
    fn poll(&self) -> bool;

    /// Returns whether the heap may reach this size. If not, the script has to stop.
    fn grow(&self, heap: usize) -> bool;
}

/// `kontiki_Host`.
#[repr(C)]
struct Host {
    context: *const c_void,
    heap_granted: *const usize,
    heap_max: usize,
    poll: unsafe extern "C" fn(*const c_void) -> c_int,
    grow: unsafe extern "C" fn(*const c_void, usize) -> c_int,
}

unsafe extern "C" {
    fn kontiki_attach(host: *const Host);
    safe fn kontiki_begin_infallible() -> c_int;
    safe fn kontiki_end_infallible();
    safe fn kontiki_refuel(fuel: isize);
    safe fn kontiki_spend(fuel: isize) -> isize;
}

unsafe extern "C-unwind" {
    fn kontiki_freeze(state: *mut lua_State) -> c_int;
    fn kontiki_assign(state: *mut lua_State) -> c_int;
}

/// Runs `work` with this thread's interpreter under `limits`. Calls must not be nested.
pub(crate) fn metered<L: Limits, T>(limits: &L, work: impl FnOnce() -> T) -> T {
    unsafe extern "C" fn poll<L: Limits>(context: *const c_void) -> c_int {
        // SAFETY: `context` is the `limits` that `metered` borrows while the host is attached.
        unsafe { &*context.cast::<L>() }.poll().into()
    }

    unsafe extern "C" fn grow<L: Limits>(context: *const c_void, heap: usize) -> c_int {
        // SAFETY: as in `poll`.
        unsafe { &*context.cast::<L>() }.grow(heap).into()
    }

    struct Detach;

    impl Drop for Detach {
        fn drop(&mut self) {
            // SAFETY: the VM accepts a null host.
            unsafe { kontiki_attach(ptr::null()) }
        }
    }

    let host = Host {
        context: ptr::from_ref(limits).cast(),
        heap_granted: limits.heap_granted().as_ptr(),
        heap_max: limits.heap_max(),
        poll: poll::<L>,
        grow: grow::<L>,
    };
    let _detach = Detach;
    // SAFETY: the pointer is thread-local, and `_detach` clears it before `host` is dropped.
    unsafe { kontiki_attach(&raw const host) };
    work()
}

/// The most bytes of input for which [`build`] omits the protected calls. They make too few table
/// entries for a rehash to be interrupted.
const SMALL_INPUT_BYTES: usize = 8 << 10;

/// Runs `work`, which builds new strings and tables from `input_bytes` of input, and calls no Lua
/// function.
///
/// Under the limits any allocation may fail, so `mlua` wraps each in a protected call that costs more
/// than the allocation. For a small input, the VM instead stops the script afterwards.
pub(crate) fn build<T>(
    lua: &Lua,
    input_bytes: usize,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    struct Section<'a>(&'a Lua, Result<usize>);

    impl Drop for Section<'_> {
        fn drop(&mut self) {
            if let Ok(limit) = self.1 {
                drop(self.0.set_memory_limit(limit));
            }
            kontiki_end_infallible();
        }
    }

    let is_infallible = input_bytes <= SMALL_INPUT_BYTES && kontiki_begin_infallible() != 0;
    // Without a limit of its own, `mlua` omits the protected calls.
    let _section = is_infallible.then(|| Section(lua, lua.set_memory_limit(0)));
    work()
}

/// Sets the fuel remaining until the next poll.
pub(crate) fn refuel(fuel: u32) {
    kontiki_refuel(fuel as isize);
}

/// Empties the fuel, so that the VM polls before its next instruction.
pub(crate) fn interrupt() {
    kontiki_refuel(-1);
}

/// Charges fuel, and returns whether any is left.
pub(crate) fn spend(fuel: usize) -> bool {
    kontiki_spend(fuel.min(i32::MAX as usize) as isize) >= 0
}

/// Returns `freeze(table)`, which makes a table read-only, and `assign(table, key, value)`, which
/// bypasses that protection. Neither may be exposed to scripts.
pub(crate) fn freeze_and_assign(lua: &Lua) -> Result<(Function, Function)> {
    // SAFETY: both follow the protocol of a `lua_CFunction`, and check their arguments.
    unsafe { Ok((lua.create_c_function(kontiki_freeze)?, lua.create_c_function(kontiki_assign)?)) }
}
