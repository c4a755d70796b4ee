//! Backslash escapes, which turn arbitrary bytes into text.

use std::fmt::Write;

/// An escaping scheme. Invalid UTF-8 always becomes `\xNN`.
#[derive(Clone, Copy, Debug)]
pub struct Escaper {
    /// The ASCII characters with a short form, and the letter that follows the backslash.
    pub short: &'static [(u8, u8)],
    /// The other characters whose bytes become `\xNN`.
    pub is_special: fn(char) -> bool,
}

impl Escaper {
    /// Returns `bytes` as text.
    pub fn escape(&self, bytes: &[u8]) -> String {
        let push_hex = |text: &mut String, bytes: &[u8]| {
            bytes.iter().for_each(|byte| write!(text, "\\x{byte:02x}").expect("a string grows"));
        };
        let mut text = String::with_capacity(bytes.len());
        for chunk in bytes.utf8_chunks() {
            for character in chunk.valid().chars() {
                match self.short.iter().find(|(byte, _)| char::from(*byte) == character) {
                    Some(&(_, letter)) => text.extend(['\\', letter.into()]),
                    None if (self.is_special)(character) => {
                        push_hex(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
                    }
                    None => text.push(character),
                }
            }
            push_hex(&mut text, chunk.invalid());
        }
        text
    }

    /// Reverses [`Escaper::escape`], provided that it escapes the backslash. An unknown sequence
    /// stays as it is, so that a glob pattern can use it.
    pub fn unescape(&self, text: &str) -> Vec<u8> {
        let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
        while let Some((&first, tail)) = rest.split_first() {
            let sequence = if first == b'\\' { self.decode(tail) } else { None };
            let (byte, tail) = sequence.unwrap_or((first, tail));
            bytes.push(byte);
            rest = tail;
        }
        bytes
    }

    /// Decodes the sequence after a backslash. Returns its byte and the remaining text.
    fn decode<'a>(&self, text: &'a [u8]) -> Option<(u8, &'a [u8])> {
        let digit = |byte: &u8| char::from(*byte).to_digit(16);
        match text {
            [b'x', high, low, rest @ ..] => Some(((16 * digit(high)? + digit(low)?) as u8, rest)),
            [letter, rest @ ..] => Some((self.short.iter().find(|it| it.1 == *letter)?.0, rest)),
            [] => None,
        }
    }
}
