//! Detection of the `no-writes` flag, which lets a script run during CLIENT PAUSE WRITE.

use kontiki_values::Reply;

use super::functions::{Function, Library, libraries_of};
use super::scripts;
use crate::command::{Read, Write};

const NO_WRITES: &str = "no-writes";

/// Returns whether a script's shebang line declares `no-writes`.
pub fn is_declared_in(text: &[u8]) -> bool {
    let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let flags = |word: &[u8]| {
        let flags = word.strip_prefix(b"flags=");
        flags.is_some_and(|flags| {
            flags.split(|byte| *byte == b',').any(|flag| flag == NO_WRITES.as_bytes())
        })
    };
    line.starts_with(b"#!") && line.split(|byte| *byte == b' ').any(flags)
}

/// Returns the read that fetches the script or library, for a call that refers to it only by SHA-1
/// or name.
pub fn source_query(call: &Write) -> Option<Read> {
    scripts::text_of(call).or_else(|| libraries_of(call))
}

/// Returns whether the script or function in the reply to [`source_query`] declares `no-writes`.
pub fn is_declared_in_reply(call: &Write, reply: &Reply) -> bool {
    match reply {
        Reply::Bulk(text) => is_declared_in(text),
        Reply::Array(libraries) => {
            let Some(call) = call.data::<super::functions::Fcall>() else { return false };
            let [Reply::Bulk(library), ..] = &libraries[..] else { return false };
            let library = Library::read(library).ok();
            let function = library.as_ref().and_then(|library| library.function(&call.function));
            function.is_some_and(|function: &Function| function.is(NO_WRITES))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_is_read_from_shebang_only() {
        for (text, expected) in [
            ("#!lua flags=no-writes\nreturn 1", true),
            ("#!lua flags=allow-oom,no-writes\nreturn 1", true),
            ("#!lua\nreturn 1", false),
            ("#!lua flags=allow-oom\nreturn 1", false),
            ("return 'flags=no-writes'", false),
            ("#!lua\n-- flags=no-writes", false),
        ] {
            assert_eq!(is_declared_in(text.as_bytes()), expected, "{text}");
        }
    }
}
