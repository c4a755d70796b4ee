//! Function libraries: their stored form, and the header of their code.

use bytes::Bytes;
use kontiki_types::codec::{Field, Reader, fields};
use kontiki_values::{BadBytes, Reply};

use crate::command::framework::error;

/// A function library.
#[derive(Clone, Debug, PartialEq)]
pub struct Library {
    /// The library's name.
    pub name: Bytes,
    /// The source code as loaded, including the shebang line.
    pub code: Bytes,
    /// The functions that the library registered.
    pub functions: Vec<Function>,
}

/// A function registered by a library.
#[derive(Clone, Debug, PartialEq)]
pub struct Function {
    /// The function's name.
    pub name: Bytes,
    /// The description given at registration.
    pub description: Option<Bytes>,
    /// A bitmask over [`FLAGS`], with the first flag in the lowest bit.
    pub flags: u8,
}

fields!(Library { name, code, functions });
fields!(Function { name, description, flags });

/// The flags that a function may declare, in Redis' order.
pub const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

impl Function {
    /// Returns whether the function declares `flag`.
    pub fn is(&self, flag: &str) -> bool {
        self.flags().any(|declared| declared == flag)
    }

    /// Returns the declared flags.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let bits = self.flags;
        FLAGS
            .into_iter()
            .enumerate()
            .filter(move |(at, _)| bits >> at & 1 == 1)
            .map(|(_, flag)| flag)
    }
}

impl Library {
    /// Serialises the library.
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.put(&mut bytes);
        bytes.into()
    }

    /// Decodes the output of [`Library::to_bytes`].
    pub(crate) fn read(bytes: &Bytes) -> Result<Self, BadBytes> {
        let mut reader = Reader::new(bytes);
        let library = Self::take(&mut reader);
        library.map_err(|error| BadBytes::new(format!("function library: {error}")))
    }

    /// Returns the function called `name`, ignoring case as FCALL does.
    pub fn function(&self, name: &[u8]) -> Option<&Function> {
        self.functions.iter().find(|function| function.name.eq_ignore_ascii_case(name))
    }
}

/// Parses a library's shebang line. Returns the library's name, and its code without that line. The
/// newline is kept, so that line numbers are preserved.
///
/// # Errors
/// Redis' error reply for missing or invalid metadata.
pub fn header(text: &Bytes) -> Result<(Bytes, Bytes), Reply> {
    if !text.starts_with(b"#!") {
        return Err(error::fixed("ERR Missing library metadata"));
    }
    let invalid = || error::fixed("ERR Invalid library metadata");
    let end = text.iter().position(|byte| *byte == b'\n').ok_or_else(invalid)?;
    let words = split_words(&text[2..end]).ok_or_else(invalid)?;
    // The engine name must follow `#!` directly, or it is empty.
    let has_engine = text.get(2).is_some_and(|byte| !byte.is_ascii_whitespace());
    let (engine, words) = if has_engine { words.split_at(1) } else { words.split_at(0) };
    let mut name = None;
    for word in words {
        let prefix = word.get(..5).filter(|prefix| prefix.eq_ignore_ascii_case(b"name="));
        match (prefix, &name) {
            (Some(_), None) => name = Some(Bytes::copy_from_slice(&word[5..])),
            (Some(_), Some(_)) => {
                let text = "ERR Invalid metadata value, name argument was given multiple times";
                return Err(error::fixed(text));
            }
            (None, _) => return Err(error::concat(&[b"ERR Invalid metadata value given: ", word])),
        }
    }
    let name = name.ok_or_else(|| error::fixed("ERR Library name was not given"))?;
    if !is_name(&name) {
        return Err(error::concat(&[b"ERR ", BAD_NAME.as_bytes()]));
    }
    let engine = engine.first().map_or(&[][..], |engine| engine);
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(error::concat(&[b"ERR Engine '", engine, b"' not found"]));
    }
    Ok((name, text.slice(end..)))
}

/// The error message for a library or function name that [`is_name`] rejects.
pub const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at \
     least one character long";

/// Returns whether `name` is a valid library or function name.
pub fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// Splits a line at whitespace, honouring quotes. Returns `None` for an unclosed quote.
fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None, None);
    for &byte in line {
        match (quote, byte) {
            (Some(open), byte) if open == byte => quote = None,
            (None, b'"' | b'\'') => {
                quote = Some(byte);
                word.get_or_insert_with(Vec::new);
            }
            (None, byte) if byte.is_ascii_whitespace() => words.extend(word.take()),
            (_, byte) => word.get_or_insert_with(Vec::new).push(byte),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

#[cfg(test)]
mod tests {
    use kontiki_types::{SYSTEM_DATABASE, key_in};
    use proptest::prelude::*;

    use super::super::catalog::Libraries;
    use super::super::dump;
    use super::*;
    use crate::command::framework::system_keys::FUNCTIONS_KEY;

    type Text = Vec<u8>;

    proptest! {
        #[test]
        fn library_round_trips_through_storage_and_dump(
            name: Text,
            code: Text,
            functions in prop::collection::vec(any::<(Text, Option<Text>, u8)>(), 0..4),
        ) {
            let function = |(name, description, flags): (Text, Option<Text>, u8)| Function {
                name: name.into(),
                description: description.map(Bytes::from),
                flags,
            };
            let functions = functions.into_iter().map(function).collect();
            let library = Library { name: name.into(), code: code.into(), functions };
            prop_assert_eq!(&Library::read(&library.to_bytes()).expect("a library"), &library);
            let code = library.code.clone();
            let dumped = dump::dump(&Libraries::from([(library.name.clone(), library)]));
            prop_assert_eq!(dump::parse_sources(&dumped), Ok(vec![code]));
        }
    }

    #[test]
    fn key_is_in_system_database() {
        assert_eq!(FUNCTIONS_KEY, key_in(SYSTEM_DATABASE, b"functions"));
    }

    #[test]
    fn parses_shebang_like_redis() {
        let read = |text: &'static str| header(&Bytes::from_static(text.as_bytes()));
        let expected_header = Ok((Bytes::from_static(b"a"), Bytes::from_static(b"\nx")));
        for text in ["#!lua name=a\nx", "#!LUA  Name='a' \nx", "#!lua \"name=a\"\nx"] {
            assert_eq!(read(text), expected_header, "{text}");
        }
        for (text, expected) in [
            ("return 1", "Missing library metadata"),
            ("#!lua name=a", "Invalid library metadata"),
            ("#!lua name='a\n", "Invalid library metadata"),
            ("#!lua\n", "Library name was not given"),
            ("#!\n", "Library name was not given"),
            ("#!lua name=a-b\n", BAD_NAME),
            ("#!js name=a\n", "Engine 'js' not found"),
            ("#! name=a\n", "Engine '' not found"),
            ("#!lua name=a x=b\n", "Invalid metadata value given: x=b"),
        ] {
            assert_eq!(read(text), Err(error::concat(&[b"ERR ", expected.as_bytes()])), "{text}");
        }
    }
}
