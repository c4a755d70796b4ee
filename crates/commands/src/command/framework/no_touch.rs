//! `CLIENT NO-TOUCH`: a mark on a data command, which keeps it from counting as an access for LRU
//! and LFU.
//!
//! The statistics are kept where a command executes, so the mark travels with it, as a prefix of its
//! encoding. It does not change the command's type. Code that derives a command from another must
//! carry the mark over.

use kontiki_types::codec::{DecodeError, Field, Reader};

use super::declare::{CommandEncoding, Decoder};
use super::traits::NO_TOUCH_TAG;
use crate::command::{Parsed, Read, Write};

/// The encodings of a marked read and a marked write.
pub(crate) const ENCODINGS: [CommandEncoding; 2] =
    [encoding(Decoder::Read(take_read)), encoding(Decoder::Write(take_write))];

const MISPLACED: DecodeError = DecodeError::Invalid { what: "no-touch mark" };

const fn encoding(decoder: Decoder) -> CommandEncoding {
    CommandEncoding { name: "NoTouch", tag: NO_TOUCH_TAG, is_long: false, decoder }
}

fn take_read(reader: &mut Reader<'_>) -> Result<Read, DecodeError> {
    match reader.nested(Read::take)? {
        read @ Read::Data(_) if !read.is_no_touch() => Ok(read.with_no_touch(true)),
        _ => Err(MISPLACED),
    }
}

fn take_write(reader: &mut Reader<'_>) -> Result<Write, DecodeError> {
    match reader.nested(Write::take)? {
        write @ Write::Data(_) if !write.is_no_touch() => Ok(write.with_no_touch(true)),
        _ => Err(MISPLACED),
    }
}

/// Returns the tag of an encoded command, past its version and any mark.
#[inline]
pub(crate) fn command_tag(encoded: &[u8]) -> Option<u8> {
    match *encoded {
        [_, NO_TOUCH_TAG, tag, ..] | [_, tag, ..] => Some(tag),
        _ => None,
    }
}

impl Parsed {
    /// Returns whether the command leaves the access statistics of existing keys unchanged.
    pub fn is_no_touch(&self) -> bool {
        match self {
            Self::Read(read) => read.is_no_touch(),
            Self::Write(write) => write.is_no_touch(),
        }
    }

    /// Sets [`Parsed::is_no_touch`], if this is a data command.
    #[must_use]
    pub fn with_no_touch(self, is_no_touch: bool) -> Self {
        match self {
            Self::Read(read) => Self::Read(read.with_no_touch(is_no_touch)),
            Self::Write(write) => Self::Write(write.with_no_touch(is_no_touch)),
        }
    }
}

impl Read {
    /// See [`Parsed::is_no_touch`].
    pub fn is_no_touch(&self) -> bool {
        matches!(self, Self::Data(command) if command.is_no_touch())
    }

    pub(crate) fn with_no_touch(mut self, is_no_touch: bool) -> Self {
        if let Self::Data(command) = &mut self {
            command.set_no_touch(is_no_touch);
        }
        self
    }
}

impl Write {
    /// See [`Parsed::is_no_touch`].
    pub(crate) fn is_no_touch(&self) -> bool {
        matches!(self, Self::Data(command) if command.is_no_touch())
    }

    pub(crate) fn with_no_touch(mut self, is_no_touch: bool) -> Self {
        if let Self::Data(command) = &mut self {
            command.set_no_touch(is_no_touch);
        }
        self
    }
}
