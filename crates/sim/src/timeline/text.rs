//! Text formatting for the timeline.

use std::fmt;

use bytes::Bytes;
use kontiki_resp::Reply;

use crate::history::{Operation, Outcome, Request};

/// A string that is HTML-escaped when displayed.
pub(super) struct Escaped<'a>(pub(super) &'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.chars() {
            match character {
                '&' => f.write_str("&amp;")?,
                '<' => f.write_str("&lt;")?,
                '>' => f.write_str("&gt;")?,
                '"' => f.write_str("&quot;")?,
                other => write!(f, "{other}")?,
            }
        }
        Ok(())
    }
}

/// A time, displayed relative to the unexplained reply.
pub(super) struct Time {
    pub(super) at: u64,
    pub(super) until: u64,
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.until.checked_sub(self.at) {
            Some(0) => f.write_str("0"),
            Some(before) => write!(f, "-{}", millis(before)),
            None => write!(f, "+{}", millis(self.at - self.until)),
        }
    }
}

/// Formats nanoseconds as milliseconds.
pub(super) fn millis(nanos: u64) -> String {
    format!("{}.{:03}", nanos / 1_000_000, nanos / 1000 % 1000)
}

/// Formats bytes in about `max` characters. A longer string is elided in the middle, since values
/// tend to differ at their ends.
pub(super) fn abbreviate(bytes: &[u8], max: usize) -> String {
    let text = bytes.escape_ascii().to_string();
    if text.len() <= max {
        return text;
    }
    let half = max / 2;
    format!("{}…{} ({} bytes)", &text[..half], &text[text.len() - half..], bytes.len())
}

/// Formats an operation's request.
pub(super) fn format_request(operation: &Operation) -> String {
    let command = |words: &Vec<Bytes>| {
        let words: Vec<String> = words.iter().map(|word| abbreviate(word, 40)).collect();
        words.join(" ")
    };
    match &operation.request {
        Request::Command(words) => command(words),
        Request::Transaction(commands) => {
            let commands: Vec<String> = commands.iter().map(command).collect();
            format!("MULTI {} EXEC", commands.join("; "))
        }
    }
}

/// Formats an operation's reply.
pub(super) fn format_outcome(operation: &Operation) -> String {
    match &operation.outcome {
        Outcome::Unknown => "unknown".to_owned(),
        Outcome::Refused { reason, .. } => format!("refused: {}", abbreviate(reason, 60)),
        Outcome::Known { reply, .. } => format_reply(reply),
    }
}

fn format_reply(reply: &Reply) -> String {
    match reply {
        Reply::Null => "nil".to_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Simple(text) => abbreviate(text, 60),
        Reply::Bulk(bytes) => format!("\"{}\"", abbreviate(bytes, 60)),
        Reply::Error(line) => format!("error {}", abbreviate(line, 60)),
        Reply::Array(items) => {
            let items: Vec<String> = items.iter().map(format_reply).collect();
            format!("[{}]", items.join(", "))
        }
        other => format!("{other:?}"),
    }
}

/// Formats a bar's label.
pub(super) fn label(operation: &Operation, position: Option<usize>) -> String {
    let short = |text: String| match text.char_indices().nth(34) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    };
    let position = position.map_or(String::new(), |position| format!("#{position} "));
    format!("{position}{} → {}", short(format_request(operation)), short(format_outcome(operation)))
}

/// Formats a bar's tooltip.
pub(super) fn tooltip(operation: &Operation, until: u64) -> String {
    let returned = match operation.returned() {
        Some(at) => Time { at, until }.to_string(),
        None => "never".to_owned(),
    };
    format!(
        "client {}: {} → {}; called {}, returned {returned}",
        operation.client,
        format_request(operation),
        format_outcome(operation),
        Time { at: operation.call, until }
    )
}

/// Returns the key and the value of a completed `GET`.
pub(super) fn single_key_read(operation: &Operation) -> Option<(&Bytes, Option<&[u8]>)> {
    let (Request::Command(words), Outcome::Known { reply, .. }) =
        (&operation.request, &operation.outcome)
    else {
        return None;
    };
    let [name, key] = &words[..] else { return None };
    match reply {
        _ if !name.eq_ignore_ascii_case(b"GET") => None,
        Reply::Bulk(value) => Some((key, Some(value))),
        Reply::Null => Some((key, None)),
        _ => None,
    }
}

/// Returns whether an operation's arguments contain this value, which suggests that it wrote the
/// value.
pub(super) fn may_have_written(operation: &Operation, value: &[u8]) -> bool {
    operation.request.commands().iter().any(|words| {
        words.iter().skip(2).any(|word| {
            word[..] == *value
                || !word.is_empty() && words[0][..] == *b"APPEND" && value.ends_with(word)
        })
    })
}
