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
    /// The version of the cluster record that has created the user, or 0 if that is unknown.
    pub(super) created_at: u64,
    is_enabled: bool,
    /// `nopass`: whether any password is accepted.
    is_nopass: bool,
    /// The SHA-256 hashes of the passwords, in hexadecimal.
    passwords: Vec<Bytes>,
    /// The selectors. The first is the root selector, which rules outside parentheses modify. A
    /// request is permitted if a single selector permits all of it.
    selectors: Vec<Selector>,
}

impl User {
    /// Creates a disabled user without permissions.
    pub(super) fn new(name: &Bytes) -> Self {
        let (is_enabled, is_nopass, passwords) = (false, false, Vec::new());
        Self {
            name: name.clone(),
            created_at: 0,
            is_enabled,
            is_nopass,
            passwords,
            selectors: vec![Selector::default()],
        }
    }

    /// Rebuilds a user from the output of [`User::words`]. Returns `None` for invalid rules.
    pub(super) fn from_stored(name: &Bytes, rules: &[Bytes]) -> Option<Self> {
        Self::new(name).with_rules(rules, RuleOrigin::Stored).ok()
    }

    /// Returns a copy with ACL SETUSER rules applied, all or nothing.
    ///
    /// # Errors
    /// The error reply for the client.
    pub(super) fn with_rules(&self, rules: &[Bytes], origin: RuleOrigin) -> Result<Self, Reply> {
        let mut user = self.clone();
        for rule in join_selectors(rules)? {
            user.apply_rule(&rule, origin).map_err(|reason| {
                error::concat(&[
                    b"ERR Error in ACL SETUSER modifier '",
                    &rule,
                    b"': ",
                    reason.as_bytes(),
                ])
            })?;
        }
        Ok(user)
    }

    fn apply_rule(&mut self, word: &[u8], origin: RuleOrigin) -> Result<(), &'static str> {
        match (word, &*word.to_ascii_lowercase()) {
            // No-ops: RESTORE payloads are always validated.
            (b"", _) | (_, b"sanitize-payload" | b"skip-sanitize-payload") => {}
            (_, b"on") => self.is_enabled = true,
            (_, b"off") => self.is_enabled = false,
            (_, b"nopass") => (self.is_nopass, self.passwords) = (true, Vec::new()),
            (_, b"resetpass") => (self.is_nopass, self.passwords) = (false, Vec::new()),
            (_, b"clearselectors") => self.selectors.truncate(1),
            (_, b"reset") => *self = Self::new(&self.name),
            ([b'#', hash @ ..], _) => {
                let hash = parse_password_hash(hash)?;
                self.is_nopass = false;
                if origin == RuleOrigin::Stored || !self.passwords.contains(&hash) {
                    self.passwords.push(hash);
                }
            }
            ([b'!', hash @ ..], _) => {
                let hash = parse_password_hash(hash)?;
                let index = self.passwords.iter().position(|stored| *stored == hash);
                let index = index
                    .ok_or("The password you are trying to remove from the user does not exist")?;
                self.passwords.remove(index);
            }
            ([b'(', inner @ .., b')'], _) => {
                let mut selector = Selector::default();
                let words = inner.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
                words.into_iter().try_for_each(|word| selector.apply_rule(word, origin))?;
                self.selectors.push(selector);
            }
            _ => self.selectors.first_mut().ok_or(SYNTAX)?.apply_rule(word, origin)?,
        }
        Ok(())
    }

    /// Returns the rules that recreate this user from scratch.
    pub fn words(&self) -> Vec<Bytes> {
        let word = |word: &'static str| Bytes::from_static(word.as_bytes());
        let mut words = vec![word(if self.is_enabled { "on" } else { "off" })];
        words.extend(self.is_nopass.then(|| word("nopass")));
        words.extend(self.passwords.iter().map(|hash| Bytes::from([b"#", &hash[..]].concat())));
        let mut selectors = self.selectors.iter().map(Selector::rules);
        words.extend(selectors.next().unwrap_or_default());
        words.extend(
            selectors.map(|rules| Bytes::from([b"(", &rules.join(&b' ')[..], b")"].concat())),
        );
        words
    }

    /// Returns the rules as ACL LIST shows them.
    pub fn listed_rules(&self) -> Vec<Bytes> {
        let mut words = self.words();
        words.insert(1 + usize::from(self.is_nopass), "sanitize-payload".into());
        words
    }

    /// Returns whether `password` authenticates the user.
    pub fn accepts(&self, password: &[u8]) -> bool {
        let hash = password_hash(password);
        // Compare in constant time.
        let matches = |stored: &Bytes| {
            stored.iter().zip(&hash).fold(0, |difference, (a, b)| difference | (a ^ b)) == 0
        };
        self.is_enabled
            && (self.is_nopass
                || self.passwords.iter().filter(|stored| matches(stored)).count() > 0)
    }

    /// Returns whether the user has full permissions.
    pub fn is_unrestricted(&self) -> bool {
        self.selectors.iter().any(Selector::allows_everything)
    }

    /// Checks whether the user may execute a request.
    ///
    /// # Errors
    /// The most specific reason for the denial.
    pub fn check(&self, entry: &Entry, args: &[Bytes]) -> Result<(), Denied> {
        let mut denied = Denied::Command;
        for selector in &self.selectors {
            match selector.check(entry, args) {
                Ok(()) => return Ok(()),
                Err(reason) => denied = denied.max(reason),
            }
        }
        Err(denied)
    }

    /// Returns whether this user may access every channel that `other` may.
    pub fn covers_channels_of(&self, other: &Self) -> bool {
        let is_allowed = |channel: &Bytes| {
            self.selectors.iter().any(|selector| selector.allows_channel(channel, true))
        };
        other.selectors.iter().flat_map(Selector::channels).all(is_allowed)
    }

    /// Builds the reply to ACL GETUSER.
    pub fn describe(&self) -> Reply {
        let text = |text: &'static str| Reply::Bulk(Bytes::from_static(text.as_bytes()));
        let line = |words: Vec<Bytes>| Reply::Bulk(words.join(&b' ').into());
        let describe = |selector: &Selector| {
            let channels = selector.channels().iter();
            let channels = channels.map(|channel| Bytes::from([b"&", &channel[..]].concat()));
            [
                (text("commands"), line(selector.command_rules())),
                (text("keys"), line(selector.key_rules())),
                (text("channels"), line(channels.collect())),
            ]
        };
        let flags = [if self.is_enabled { "on" } else { "off" }].into_iter();
        let flags =
            flags.chain(self.is_nopass.then_some("nopass")).chain(["sanitize-payload"]).map(text);
        let passwords = self.passwords.iter().cloned().map(Reply::Bulk);
        let mut entries = vec![
            (text("flags"), Reply::Set(flags.collect())),
            (text("passwords"), Reply::Array(passwords.collect())),
        ];
        let mut selectors = self.selectors.iter().map(describe);
        entries.extend(selectors.next().into_iter().flatten());
        let selectors = selectors.map(|fields| Reply::Map(fields.into())).collect();
        entries.push((text("selectors"), Reply::Array(selectors)));
        Reply::Map(entries)
    }
}

/// Joins the arguments of each parenthesised selector into a single rule.
fn join_selectors(words: &[Bytes]) -> Result<Vec<Bytes>, Reply> {
    let (mut rules, mut open): (Vec<Bytes>, Option<(&Bytes, Vec<u8>)>) = (Vec::new(), None);
    for word in words {
        let ends = word.ends_with(b")");
        match open.take() {
            Some((first, mut inner)) => {
                inner.push(b' ');
                inner.extend_from_slice(word);
                if ends { rules.push(inner.into()) } else { open = Some((first, inner)) }
            }
            None if word.starts_with(b"(") && !ends => open = Some((word, word.to_vec())),
            None => rules.push(word.clone()),
        }
    }
    match open {
        None => Ok(rules),
        Some((first, _)) => Err(error::concat(&[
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

fn parse_password_hash(hash: &[u8]) -> Result<Bytes, &'static str> {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if hash.len() != 64 || !hash.iter().all(is_digit) {
        return Err("The password hash must be exactly 64 characters and contain only lowercase \
                    hexadecimal characters");
    }
    Ok(Bytes::copy_from_slice(hash))
}
