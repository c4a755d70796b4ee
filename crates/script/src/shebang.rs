//! Parsing of a script's shebang line, such as `#!lua flags=no-writes`.

use kontiki_values::Reply;

use crate::convert::error;

/// The access mode that a script's shebang declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessMode {
    /// The script has no shebang.
    Undeclared,
    ReadOnly,
    ReadWrite,
}

/// The valid flags other than `no-writes`. Only `allow-oom` has an effect here.
const OTHER_FLAGS: [&[u8]; 4] =
    [b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"];

/// Returns the text to compile and the declared mode. The shebang's newline is kept, to preserve
/// line numbers.
///
/// # Errors
/// Redis would reject the shebang.
pub(crate) fn parse(text: &[u8]) -> Result<(&[u8], AccessMode), Reply> {
    if !text.starts_with(b"#!") {
        return Ok((text, AccessMode::Undeclared));
    }
    let end = text.iter().position(|byte| *byte == b'\n');
    let (line, rest) = text.split_at(end.ok_or_else(|| error(b"ERR Invalid script shebang"))?);
    let mut words = line.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
    let fail = |problem: &str, word: &[u8]| {
        error(&[b"ERR ", problem.as_bytes(), b" in script shebang: ", word].concat())
    };
    match words.next() {
        Some(b"#!lua") => {}
        other => return Err(fail("Unexpected engine", other.unwrap_or_default())),
    }
    let mut declared = AccessMode::ReadWrite;
    for word in words {
        let Some(flags) = word.strip_prefix(b"flags=") else {
            return Err(error(&[b"ERR Unknown lua shebang option: ", word].concat()));
        };
        for flag in flags.split(|byte| *byte == b',').filter(|flag| !flag.is_empty()) {
            if flag == b"no-writes" {
                declared = AccessMode::ReadOnly;
            } else if !OTHER_FLAGS.contains(&flag) {
                return Err(fail("Unexpected flag", flag));
            }
        }
    }
    Ok((rest, declared))
}

/// Returns whether a script declares `allow-oom`, and so may write beyond `maxmemory`.
pub(crate) fn allows_oom(text: &[u8]) -> bool {
    let mut first = text.split(|byte| *byte == b'\n').take(1);
    text.starts_with(b"#!")
        && first
            .any(|line| line.split(|byte| b" =,".contains(byte)).any(|word| word == b"allow-oom"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_shebang_like_redis() {
        assert_eq!(parse(b"return 1"), Ok((&b"return 1"[..], AccessMode::Undeclared)));
        assert_eq!(parse(b"#!lua\nx"), Ok((&b"\nx"[..], AccessMode::ReadWrite)));
        let flags = b"#!lua flags=allow-oom,no-writes\nx";
        assert_eq!(parse(flags), Ok((&b"\nx"[..], AccessMode::ReadOnly)));
        for (text, expected) in [
            ("#!lua", "ERR Invalid script shebang"),
            ("#!x\n", "ERR Unexpected engine in script shebang: #!x"),
            ("#!lua flags=x\n", "ERR Unexpected flag in script shebang: x"),
            ("#!lua name=x\n", "ERR Unknown lua shebang option: name=x"),
        ] {
            assert_eq!(parse(text.as_bytes()), Err(error(expected.as_bytes())));
        }
    }

    #[test]
    fn allow_oom_is_read_only_from_the_shebang() {
        assert!(allows_oom(b"#!lua flags=no-cluster,allow-oom\nreturn 1"));
        assert!(!allows_oom(b"#!lua flags=no-writes\nreturn 'flags=allow-oom'"));
        assert!(!allows_oom(b"return 'flags=allow-oom'"));
    }
}
