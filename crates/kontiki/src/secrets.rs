//! Redaction of the passwords on the command line, in the process list and in errors.

use std::ffi::OsString;
use std::ops::Range;
use std::sync::LazyLock;

use kontiki_platform::process::mask_argument;

/// The flags whose value is a password or a secret.
const SECRET_FLAGS: [&str; 3] = ["--password", "--requirepass", "--cluster-secret"];

/// The arguments as they were given. [`std::env::args`] returns them masked.
pub(crate) static ARGUMENTS: LazyLock<Vec<OsString>> =
    LazyLock::new(|| std::env::args_os().collect());

/// Overwrites the secrets among the arguments in the process list.
pub(crate) fn hide_from_process_list() {
    let mut follows_flag = false;
    for (index, argument) in ARGUMENTS.iter().enumerate() {
        let text = argument.to_str().unwrap_or_default();
        let secret = match text.split_once('=') {
            _ if follows_flag => Some(0..argument.len()),
            Some((flag, _)) if SECRET_FLAGS.contains(&flag) => Some(flag.len() + 1..text.len()),
            _ => url_credentials(text),
        };
        follows_flag = SECRET_FLAGS.contains(&text);
        if let Some(Err(error)) = secret.map(|range| mask_argument(index, range)) {
            eprintln!("warning: cannot hide a password from the process list: {error}");
        }
    }
}

/// Returns `message` without the credentials of its URLs, and of those among the arguments.
pub(crate) fn redact(message: &str) -> String {
    let arguments = ARGUMENTS.iter().filter_map(|argument| argument.to_str());
    let urls = message.split_whitespace().filter(|word| word.contains("://"));
    let credentials = arguments.chain(urls).filter_map(|text| Some(&text[url_credentials(text)?]));
    credentials.fold(message.to_owned(), |message, it| message.replace(&format!("{it}@"), "***@"))
}

/// Returns the range of `USER:PASSWORD` in a URL, whose scheme may be missing or mistyped.
fn url_credentials(argument: &str) -> Option<Range<usize>> {
    let value = match argument.split_once('=') {
        Some((flag, value)) if flag.starts_with("--") => value,
        _ => argument,
    };
    let (before, _) = value.rsplit_once('@').filter(|_| value.contains(':'))?;
    let credentials = before.split_once("://").map_or(before, |(_, rest)| rest);
    // Paths and commands contain `@` too.
    let is_url = !credentials.contains(['/', ' '])
        || before.starts_with(':')
        || before.to_ascii_lowercase().starts_with("redis");
    let end = argument.len() - value.len() + before.len();
    (is_url && !credentials.is_empty()).then(|| end - credentials.len()..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_credentials_in_urls_but_not_in_paths() {
        for (argument, expected) in [
            ("redis://me:p/@w@host", Some("me:p/@w")),
            ("--addr=http://me:pw@host", Some("me:pw")),
            ("redis:/:pw@host", Some("redis:/:pw")),
            ("pw@host:6379", Some("pw")),
            ("redis://host:6379", None),
            ("s3://bucket/a@b", None),
            ("a@b.rdb", None),
        ] {
            assert_eq!(url_credentials(argument).map(|it| &argument[it]), expected, "{argument}");
        }
    }
}
