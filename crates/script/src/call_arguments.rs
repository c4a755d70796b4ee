//! The arguments of a command that a script calls, copied straight from Lua's stack.
//!
//! `mlua` would first make a reference for each, which costs more than most commands.

#![expect(unsafe_code, reason = "reads Lua's stack")]

use core::fmt::NumBuffer;
use std::ffi::c_int;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use kontiki_commands::command::whole_double;
use kontiki_values::Rules;
use kontiki_values::encoding::copy_bytes;
use mlua::state::RawLua;
use mlua::{Error, FromLuaMulti, Lua, MultiValue, Result};
use mlua_sys::{
    LUA_TNUMBER, LUA_TSTRING, lua_State, lua_gettop, lua_tolstring, lua_tonumber, lua_type,
};

use crate::memory::Charge;
use crate::numbers;

/// The size of the buffer that short arguments share.
const SHARED_BYTES: usize = 128;

/// The positions of a callback's arguments on the stack. The callback must not keep it.
pub(crate) struct CallArguments {
    state: *mut lua_State,
    indexes: Range<c_int>,
}

impl FromLuaMulti for CallArguments {
    fn from_lua_multi(_: MultiValue, _: &Lua) -> Result<Self> {
        Err(Error::runtime("the arguments are not on the stack"))
    }

    unsafe fn from_stack_multi(count: c_int, lua: &RawLua) -> Result<Self> {
        let state = lua.state();
        // SAFETY: the state is that of the running callback.
        let end = unsafe { lua_gettop(state) } + 1;
        Ok(Self { state, indexes: end - count..end })
    }
}

impl CallArguments {
    pub(crate) fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }

    /// Copies the arguments out of Lua. The inner error is the reply for invalid ones.
    ///
    /// # Errors
    /// The script was stopped.
    pub(crate) fn copy(
        self,
        charge: &mut Charge<'_>,
        rules: Rules,
    ) -> Result<std::result::Result<Vec<Bytes>, &'static str>> {
        if self.is_empty() {
            return Ok(Err("ERR Please specify at least one argument for this redis lib call"));
        }
        charge.add_output(self.indexes.len() * size_of::<Bytes>())?;
        let mut words = Vec::with_capacity(self.indexes.len());
        let mut shared = BytesMut::with_capacity(SHARED_BYTES);
        let mut push = |word: &[u8]| {
            words.push(match word.len() <= shared.capacity() {
                true => {
                    shared.extend_from_slice(word);
                    shared.split().freeze()
                }
                false => copy_bytes(word),
            });
        };
        for index in self.indexes {
            // SAFETY: the arguments stay on the stack until the callback returns, which also keeps a
            // string alive through a collection. No value is converted, so no error can be raised.
            match unsafe { lua_type(self.state, index) } {
                LUA_TSTRING => {
                    let mut length = 0;
                    // SAFETY: as above.
                    let text = unsafe {
                        let start = lua_tolstring(self.state, index, &raw mut length);
                        std::slice::from_raw_parts(start.cast::<u8>(), length)
                    };
                    charge.add_output(length)?;
                    push(text);
                }
                LUA_TNUMBER => {
                    // SAFETY: as above.
                    let number = unsafe { lua_tonumber(self.state, index) };
                    match whole_double(number).filter(|it| it.unsigned_abs() < 1 << 53) {
                        Some(integer) => {
                            push(integer.format_into(&mut NumBuffer::new()).as_bytes())
                        }
                        None => push(numbers::format_argument(number, rules).as_bytes()),
                    }
                }
                _ => {
                    return Ok(Err(
                        "ERR Lua redis lib command arguments must be strings or integers",
                    ));
                }
            }
        }
        Ok(Ok(words))
    }
}
