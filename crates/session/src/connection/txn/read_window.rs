//! The timestamps at which a read across groups is valid.
//!
//! Each group expires keys by its own log time, and versions do not reveal that those times differ.
//! One reply must not show a key alive after another with the same deadline has expired.

use kontiki_kv::Reply;

/// The intersection of the parts' windows, in milliseconds of log time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadWindow {
    /// The latest log time of a part.
    from: u64,
    /// The earliest expiry of a key that a part found alive.
    until: u64,
}

impl ReadWindow {
    pub(crate) const UNBOUNDED: Self = Self { from: 0, until: u64::MAX };

    /// Takes the window off the end of a part's answer, which has one from cluster version 4 on.
    pub(crate) fn narrow(&mut self, mut answer: Vec<Reply>) -> Vec<Reply> {
        if let [_, _, Reply::Integer(from), Reply::Integer(until)] = answer[..] {
            self.from = self.from.max(from.cast_unsigned());
            self.until = self.until.min(until.cast_unsigned());
            answer.truncate(2);
        }
        answer
    }

    /// Returns whether no single timestamp explains all parts.
    pub(crate) fn is_empty(self) -> bool {
        self.from >= self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closes_when_one_group_passes_deadline_of_live_key() {
        let mut window = ReadWindow::UNBOUNDED;
        for (bounds, is_empty) in
            [(&[][..], false), (&[5, 9], false), (&[8, -1], false), (&[9, 20], true)]
        {
            let mut answer = vec![Reply::Nil; 2];
            answer.extend(bounds.iter().copied().map(Reply::Integer));
            assert_eq!((window.narrow(answer).len(), window.is_empty()), (2, is_empty));
        }
    }
}
