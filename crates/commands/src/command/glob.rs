//! Redis-style glob matching, as in KEYS and SCAN.
//!
//! `*` matches any bytes, `?` one byte, and `[abc]`, `[a-z]` or `[^a]` one byte in (or not in) a
//! class. `\` escapes the next byte. As in Redis, matching is on bytes rather than characters,
//! range bounds compare as signed bytes and may be in either order, and an unclosed class extends
//! to the end of the pattern.
//!
//! Matching takes at most pattern × text steps. A mismatch backtracks only to the last `*`, which
//! can reach every position that an earlier one could.

use kontiki_values::Reply;

use crate::Meter;

/// Budget steps per pattern byte examined.
const STEPS_PER_BYTE: u64 = 4;

/// Pattern bytes examined between two charges.
const BYTES_PER_CHARGE: usize = 1 << 12;

/// Returns whether all of `text` matches `pattern`.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_metered(Meter::UNLIMITED, pattern, text) == Ok(true)
}

/// Matches as [`matches`] does, and charges the work beyond a few passes over the text.
fn matches_metered(meter: Meter<'_>, pattern: &[u8], text: &[u8]) -> Result<bool, Reply> {
    let (mut examined, mut paid) = (0, 4 * text.len() + 256);
    let mut charge = |bytes: usize| {
        examined += bytes;
        if examined <= paid {
            return Ok(());
        }
        let unpaid = (examined - paid).next_multiple_of(BYTES_PER_CHARGE.min(paid));
        paid += unpaid;
        meter.work(unpaid as u64 * STEPS_PER_BYTE)
    };
    let (mut pattern_at, mut text_at) = (0, 0);
    // The backtracking point: the pattern position after the last star, and the text position
    // tried.
    let mut star: Option<(usize, usize)> = None;
    loop {
        if pattern.get(pattern_at) == Some(&b'*') {
            charge(1)?;
            pattern_at += 1;
            if pattern_at == pattern.len() {
                return Ok(true);
            }
            star = Some((pattern_at, text_at));
            continue;
        }
        let Some(&byte) = text.get(text_at) else { return Ok(pattern_at == pattern.len()) };
        let (is_match, width) = matches_one(&pattern[pattern_at..], byte);
        charge(width.max(1))?;
        match &mut star {
            _ if is_match => (pattern_at, text_at) = (pattern_at + width, text_at + 1),
            Some((after, tried)) => {
                *tried += 1;
                (pattern_at, text_at) = (*after, *tried);
            }
            None => return Ok(false),
        }
    }
}

/// Returns whether the pattern's first item matches `byte`, and the length of that item.
fn matches_one(pattern: &[u8], byte: u8) -> (bool, usize) {
    match *pattern {
        [] => (false, 0),
        [b'?', ..] => (true, 1),
        [b'[', ref set @ ..] => {
            let (found, width) = matches_set(set, byte);
            (found, 1 + width)
        }
        [b'\\', escaped, ..] => (escaped == byte, 2),
        [literal, ..] => (literal == byte, 1),
    }
}

/// Matches a command's optional pattern.
pub(super) fn matches_optional(
    meter: Meter<'_>,
    pattern: Option<&[u8]>,
    text: &[u8],
) -> Result<bool, Reply> {
    pattern.map_or(Ok(true), |pattern| matches_metered(meter, pattern, text))
}

/// Returns whether a character class contains `byte`, and the class's length including its closing
/// bracket.
fn matches_set(set: &[u8], byte: u8) -> (bool, usize) {
    let negated = set.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut found = false;
    loop {
        match set[at..] {
            [] => return (found != negated, at),
            [b'\\', escaped, ..] => {
                found |= escaped == byte;
                at += 2;
            }
            [b']', ..] => return (found != negated, at + 1),
            [first, b'-', last, ..] => {
                let (first, last, byte) =
                    (first.cast_signed(), last.cast_signed(), byte.cast_signed());
                found |= (first.min(last)..=first.max(last)).contains(&byte);
                at += 3;
            }
            [literal, ..] => {
                found |= literal == byte;
                at += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[track_caller]
    fn check(pattern: &str, text: &str, expected: bool) {
        assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
    }

    #[test]
    fn literals_and_wildcards() {
        check("", "", true);
        check("", "a", false);
        check("abc", "abc", true);
        check("abc", "ab", false);
        check("ab", "abc", false);
        check("*", "", true);
        check("**", "anything", true);
        check("h?llo", "hello", true);
        check("h?llo", "hllo", false);
        check("h*llo", "heeeello", true);
        check("h*llo", "hell", false);
        check("*llo*", "hello world", true);
        check("a*b*c", "a1b2b3c", true);
        check("a*b*c", "a1b2b3", false);
        check("a*", "a", true);
    }

    #[test]
    fn sets() {
        check("h[ae]llo", "hallo", true);
        check("h[ae]llo", "hillo", false);
        check("h[^e]llo", "hallo", true);
        check("h[^e]llo", "hello", false);
        check("[a-c]", "b", true);
        check("[c-a]", "b", true);
        check("[a-c]", "d", false);
        check("[\\]]", "]", true);
        // The bracket is the range's upper bound, so the class is unclosed.
        check("[a-]", "_", true);
        check("[a-]", "-", false);
        check("[abc", "c", true);
        check("[", "[", false);
        check("[^", "x", true);
        check("[]", "]", false);
    }

    #[test]
    fn escapes() {
        check("\\*", "*", true);
        check("\\*", "a", false);
        check("a\\", "a\\", true);
        check("\\[a]", "[a]", true);
    }

    #[test]
    fn many_stars_are_not_exponential() {
        let pattern = "a*".repeat(60) + "b";
        check(&pattern, &"a".repeat(2000), false);
    }
}
