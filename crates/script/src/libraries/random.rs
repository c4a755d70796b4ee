//! A portable `math.random`, which yields the same sequence for a seed on every platform, as in
//! Redis.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Result, Table};

use super::number_arg;
use crate::failure::{bad_argument, fail};
use crate::numbers::to_integer;

/// The linear congruential generator of `lrand48`.
#[derive(Clone, Copy, Default)]
pub(super) struct Generator(u64);

impl Generator {
    pub(super) fn with_state(state: u64) -> Self {
        Self(state)
    }

    fn seeded(seed: i32) -> Self {
        Self(u64::from(seed.cast_unsigned()) << 16 | 0x330e)
    }

    /// Returns the next 31-bit number.
    fn next(&mut self) -> u32 {
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & 0xffff_ffff_ffff;
        (self.0 >> 17) as u32
    }
}

/// Returns an argument as an integer, truncated to 32 bits.
fn int_arg(lua: &Lua, args: &MultiValue, index: usize) -> Result<i32> {
    Ok(to_integer(number_arg(lua, args, index)?) as i32)
}

/// Returns a table with `random` and `randomseed`.
pub(super) fn library(lua: &Lua, state: &Rc<Cell<Generator>>) -> Result<Table> {
    let library = lua.create_table()?;
    let (shared, state) = (Rc::clone(state), Rc::clone(state));
    let random = move |lua: &Lua, args: MultiValue| {
        const MAX: u32 = i32::MAX as u32;
        let mut generator = shared.get();
        let fraction = f64::from(generator.next() % MAX) / f64::from(MAX);
        shared.set(generator);
        let (from, to) = match args.len() {
            0 => return Ok(fraction),
            1 => (1, int_arg(lua, &args, 0)?),
            2 => (int_arg(lua, &args, 0)?, int_arg(lua, &args, 1)?),
            _ => return Err(fail(lua, "wrong number of arguments")),
        };
        if from > to {
            return Err(bad_argument(lua, args.len(), "interval is empty"));
        }
        let count = f64::from(to) - f64::from(from) + 1.0;
        Ok((fraction * count).floor() + f64::from(from))
    };
    library.raw_set("random", lua.create_function(random)?)?;
    let seed = move |lua: &Lua, args: MultiValue| {
        state.set(Generator::seeded(int_arg(lua, &args, 0)?));
        Ok(())
    };
    library.raw_set("randomseed", lua.create_function(seed)?)?;
    Ok(library)
}
