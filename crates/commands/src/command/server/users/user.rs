//! A single ACL user: passwords and permissions.

use bytes::Bytes;
use kontiki_values::Reply;
use sha2::{Digest, Sha256};

use super::selector::{Denied, RuleOrigin, SYNTAX, Selector};
use crate::command::framework::entry::Entry;
use crate::command::framework::error;

/// An ACL user other than `default`.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// The username.
    pub name: Bytes,
    is_on: bool,
    /// `nopass`: whether any password is accepted.
    is_open: bool,
    /// The SHA-256 hashes of the passwords, in hexadecimal.
    passwords: Vec<Bytes>,
    /// The selectors. The first is the root selector, which rules outside parentheses modify. A
    /// request is permitted if a single selector permits all of it.
    rights: Vec<Selector>,
}

impl User {
    /// Creates a disabled user without permissions.
    pub(super) fn new(name: &Bytes) -> Self {
        let (is_on, is_open, passwords) = (false, false, Vec::new());
        Self { name: name.clone(), is_on, is_open, passwords, rights: vec![Selector::default()] }
    }

    /// Rebuilds a user from the output of [`User::words`]. Returns `None` for invalid rules.
    pub(super) fn from_stored(name: &Bytes, words: &[Bytes]) -> Option<Self> {
        Self::new(name).changed(words, RuleOrigin::Stored).ok()
    }

    /// Returns a copy with ACL SETUSER rules applied, all or nothing.
    ///
    /// # Errors
    /// The error reply for the client.
    pub(super) fn changed(&self, words: &[Bytes], origin: RuleOrigin) -> Result<Self, Reply> {
        let mut user = self.clone();
        for word in joined(words)? {
            user.change(&word, origin).map_err(|why| {
                error::made(&[
                    b"ERR Error in ACL SETUSER modifier '",
                    &word,
                    b"': ",
                    why.as_bytes(),
                ])
            })?;
        }
        Ok(user)
    }

    fn change(&mut self, word: &[u8], origin: RuleOrigin) -> Result<(), &'static str> {
        match (word, &*word.to_ascii_lowercase()) {
            // No-ops: RESTORE payloads are always validated.
            (b"", _) | (_, b"sanitize-payload" | b"skip-sanitize-payload") => {}
            (_, b"on") => self.is_on = true,
            (_, b"off") => self.is_on = false,
            (_, b"nopass") => (self.is_open, self.passwords) = (true, Vec::new()),
            (_, b"resetpass") => (self.is_open, self.passwords) = (false, Vec::new()),
            (_, b"clearselectors") => self.rights.truncate(1),
            (_, b"reset") => *self = Self::new(&self.name),
            ([b'#', sum @ ..], _) => {
                let sum = checked(sum)?;
                self.is_open = false;
                if origin == RuleOrigin::Stored || !self.passwords.contains(&sum) {
                    self.passwords.push(sum);
                }
            }
            ([b'!', sum @ ..], _) => {
                let sum = checked(sum)?;
                let place = self.passwords.iter().position(|own| *own == sum);
                let place = place
                    .ok_or("The password you are trying to remove from the user does not exist")?;
                self.passwords.remove(place);
            }
            ([b'(', inner @ .., b')'], _) => {
                let mut rights = Selector::default();
                let words = inner.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
                words.into_iter().try_for_each(|word| rights.change(word, origin))?;
                self.rights.push(rights);
            }
            _ => self.rights.first_mut().ok_or(SYNTAX)?.change(word, origin)?,
        }
        Ok(())
    }

    /// Returns the rules that recreate this user from scratch.
    pub fn words(&self) -> Vec<Bytes> {
        let word = |word: &'static str| Bytes::from_static(word.as_bytes());
        let mut words = vec![word(if self.is_on { "on" } else { "off" })];
        words.extend(self.is_open.then(|| word("nopass")));
        words.extend(self.passwords.iter().map(|sum| Bytes::from([b"#", &sum[..]].concat())));
        let mut rights = self.rights.iter().map(Selector::words);
        words.extend(rights.next().unwrap_or_default());
        words.extend(rights.map(|one| Bytes::from([b"(", &one.join(&b' ')[..], b")"].concat())));
        words
    }

    /// Returns whether `password` authenticates the user.
    pub fn accepts(&self, password: &[u8]) -> bool {
        let sum = password_hash(password);
        // Compare in constant time.
        let is = |own: &Bytes| own.iter().zip(&sum).fold(0, |wrong, (a, b)| wrong | (a ^ b)) == 0;
        self.is_on && (self.is_open || self.passwords.iter().filter(|own| is(own)).count() > 0)
    }

    /// Returns whether the user has full permissions.
    pub fn may_everything(&self) -> bool {
        self.rights.iter().any(Selector::are_all)
    }

    /// Checks whether the user may execute a request.
    ///
    /// # Errors
    /// The most specific reason for the denial.
    pub fn check(&self, entry: &Entry, args: &[Bytes]) -> Result<(), Denied> {
        let mut denied = Denied::Command;
        for rights in &self.rights {
            match rights.check(entry, args) {
                Ok(()) => return Ok(()),
                Err(why) => denied = denied.max(why),
            }
        }
        Err(denied)
    }

    /// Returns whether this user may access every channel that `other` may.
    pub fn hears_as_much_as(&self, other: &Self) -> bool {
        let is_heard =
            |channel: &Bytes| self.rights.iter().any(|rights| rights.has_channel(channel, true));
        other.rights.iter().flat_map(Selector::channels).all(is_heard)
    }

    /// Builds the reply to ACL GETUSER.
    pub fn shown(&self) -> Reply {
        let text = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
        let line = |words: Vec<Bytes>| Reply::Bulk(words.join(&b' ').into());
        let shown = |rights: &Selector| {
            let channels = rights.channels().iter();
            let channels = channels.map(|channel| Bytes::from([b"&", &channel[..]].concat()));
            [
                (text("commands"), line(rights.command_words())),
                (text("keys"), line(rights.key_words())),
                (text("channels"), line(channels.collect())),
            ]
        };
        let flags = [if self.is_on { "on" } else { "off" }].into_iter();
        let flags = flags.chain(self.is_open.then_some("nopass")).map(text);
        let passwords = self.passwords.iter().cloned().map(Reply::Bulk);
        let mut all = vec![
            (text("flags"), Reply::Set(flags.collect())),
            (text("passwords"), Reply::Array(passwords.collect())),
        ];
        let mut rights = self.rights.iter().map(shown);
        all.extend(rights.next().into_iter().flatten());
        let others = rights.map(|one| Reply::Map(one.into())).collect();
        all.push((text("selectors"), Reply::Array(others)));
        Reply::Map(all)
    }
}

/// Joins the arguments of each parenthesised selector into a single rule.
fn joined(words: &[Bytes]) -> Result<Vec<Bytes>, Reply> {
    let (mut all, mut open): (Vec<Bytes>, Option<(&Bytes, Vec<u8>)>) = (Vec::new(), None);
    for word in words {
        let ends = word.ends_with(b")");
        match open.take() {
            Some((first, mut inner)) => {
                inner.push(b' ');
                inner.extend_from_slice(word);
                if ends { all.push(inner.into()) } else { open = Some((first, inner)) }
            }
            None if word.starts_with(b"(") && !ends => open = Some((word, word.to_vec())),
            None => all.push(word.clone()),
        }
    }
    match open {
        None => Ok(all),
        Some((first, _)) => Err(error::made(&[
            b"ERR Unmatched parenthesis in acl selector starting at '",
            first,
            b"'.",
        ])),
    }
}

/// Returns the SHA-256 hash of a password, in hexadecimal.
pub(super) fn password_hash(password: &[u8]) -> Vec<u8> {
    let digits =
        |byte: u8| [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]);
    Sha256::digest(password).iter().flat_map(|byte| digits(*byte)).collect()
}

fn checked(sum: &[u8]) -> Result<Bytes, &'static str> {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if sum.len() != 64 || !sum.iter().all(is_digit) {
        return Err("The password hash must be exactly 64 characters and contain only lowercase \
                    hexadecimal characters");
    }
    Ok(Bytes::copy_from_slice(sum))
}
