//! File names in messages. A name may contain any byte, and none may reach a terminal or a log as a
//! control character.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use crate::escape::Escaper;

/// The printable forms of a name.
pub trait FileName: AsRef<OsStr> {
    /// Returns the name with its control characters and invalid UTF-8 as `\xNN`.
    fn escaped(&self) -> String {
        escape(self.as_ref(), char::is_control)
    }

    /// Returns the name as one word of a command that the user may paste into a shell.
    fn quoted(&self) -> String {
        match self.as_ref().to_str().filter(|name| !name.contains(char::is_control)) {
            Some(name) => shell_quote(name),
            None => {
                format!("$'{}'", escape(self.as_ref(), |it| it.is_control() || "\\'".contains(it)))
            }
        }
    }
}

impl<T: AsRef<OsStr> + ?Sized> FileName for T {}

/// Quotes a word for any POSIX shell, if it needs that.
pub fn shell_quote(word: &str) -> String {
    let is_plain = |it: char| it.is_alphanumeric() || "/._-+=:,@%".contains(it);
    match word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

fn escape(name: &OsStr, is_special: fn(char) -> bool) -> String {
    Escaper { short: &[], is_special }.escape(name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_printable_and_paste_as_one_word() {
        for (name, escaped, quoted) in [
            ("out/gr\u{fc}n-1".as_bytes(), "out/gr\u{fc}n-1", "out/gr\u{fc}n-1"),
            (b"it's $(a) \\b", r"it's $(a) \b", r"'it'\''s $(a) \b'"),
            (b"a\n'\x1b\\", r"a\x0a'\x1b\", r"$'a\x0a\x27\x1b\x5c'"),
            (b"\xe4\xc2\x9b", r"\xe4\xc2\x9b", r"$'\xe4\xc2\x9b'"),
        ] {
            let name = OsStr::from_bytes(name);
            assert_eq!([name.escaped(), name.quoted()], [escaped, quoted]);
        }
    }
}
