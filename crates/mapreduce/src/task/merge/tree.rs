//! A loser tree (tournament tree) for k-way merging, which costs one comparison per level and
//! record.

use super::scratch::Scratch;
use crate::error::TaskError;
use crate::shuffle::{RunReader, ShuffleError};
use crate::task::buffer::sort_prefix;

/// The cached key prefix of a run's current record, which decides most comparisons.
#[derive(Clone, Copy)]
struct RunHead {
    exhausted: bool,
    prefix: u64,
}

/// A loser tree. `losers[n]` is the run that lost the match at node n, and `winner` won overall.
pub(super) struct LoserTree<'a> {
    readers: Vec<(RunReader<'a>, bool)>,
    heads: Vec<RunHead>,
    losers: Vec<u32>,
    winner: usize,
    scratch: &'a Scratch,
}

impl<'a> LoserTree<'a> {
    /// Builds the tree from the first record of each run. A reader's flag marks it as a scratch
    /// file.
    pub(super) fn new(
        readers: Vec<(RunReader<'a>, bool)>,
        scratch: &'a Scratch,
    ) -> Result<LoserTree<'a>, TaskError> {
        let count = readers.len();
        let heads = vec![RunHead { exhausted: true, prefix: 0 }; count];
        let mut tree =
            LoserTree { readers, heads, losers: vec![0; count.max(1)], winner: 0, scratch };
        for run in 0..count {
            tree.load(run)?;
        }
        // Leaf n is node `count + n`. The inner nodes' winners are only needed during construction.
        let mut winners: Vec<u32> = vec![0; count];
        winners.extend(0..count as u32);
        for node in (1..count).rev() {
            let winner_at = |node: usize| winners.get(node).copied().unwrap_or_default();
            let (left, right) = (winner_at(2 * node), winner_at(2 * node + 1));
            let left_wins = tree.precedes(left as usize, right as usize);
            let (winner, loser) = if left_wins { (left, right) } else { (right, left) };
            if let (Some(won), Some(lost)) = (winners.get_mut(node), tree.losers.get_mut(node)) {
                (*won, *lost) = (winner, loser);
            }
        }
        tree.winner =
            if count > 1 { winners.get(1).copied().unwrap_or_default() as usize } else { 0 };
        Ok(tree)
    }

    #[inline]
    pub(super) fn current(&self) -> Option<(&[u8], &[u8])> {
        let (reader, _) = self.readers.get(self.winner)?;
        let head = self.heads.get(self.winner)?;
        (!head.exhausted).then(|| (reader.key(), reader.value()))
    }

    #[inline]
    pub(super) fn advance(&mut self) -> Result<(), TaskError> {
        let mut winner = self.winner;
        self.load(winner)?;
        // Replay the matches on the path from the winner's leaf to the root.
        let mut node = (winner + self.readers.len()) / 2;
        while node > 0 {
            let Some(loser) = self.losers.get(node).copied() else { break };
            if self.precedes(loser as usize, winner) {
                if let Some(slot) = self.losers.get_mut(node) {
                    *slot = winner as u32;
                }
                winner = loser as usize;
            }
            node /= 2;
        }
        self.winner = winner;
        Ok(())
    }

    /// Advances a run to its next record.
    #[inline]
    fn load(&mut self, run: usize) -> Result<(), TaskError> {
        let (Some((reader, in_scratch)), Some(head)) =
            (self.readers.get_mut(run), self.heads.get_mut(run))
        else {
            return Ok(());
        };
        match reader.advance() {
            Ok(true) => *head = RunHead { exhausted: false, prefix: sort_prefix(reader.key()) },
            Ok(false) => head.exhausted = true,
            Err(error) => return Err(attribute_error(error, *in_scratch, self.scratch)),
        }
        Ok(())
    }

    #[inline]
    fn precedes(&self, a: usize, b: usize) -> bool {
        let (Some(first), Some(second)) = (self.heads.get(a), self.heads.get(b)) else {
            return false;
        };
        if first.exhausted || second.exhausted {
            return !first.exhausted;
        }
        if first.prefix != second.prefix {
            return first.prefix < second.prefix;
        }
        let key = |run: usize| self.readers.get(run).map(|(reader, _)| reader.key());
        (key(a), a) < (key(b), b)
    }
}

/// Attributes a read error. A corrupt scratch file must not be blamed on a map task.
#[cold]
fn attribute_error(error: ShuffleError, in_scratch: bool, scratch: &Scratch) -> TaskError {
    if in_scratch { scratch.error(&error) } else { TaskError::Shuffle(error) }
}
