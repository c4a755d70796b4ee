//! The structure of delimited text, as bitmasks of 64 bytes.
//!
//! The parity of the quotes before a byte tells whether it is in a quoted cell. That holds only while
//! each quote opens a cell, closes one, or is doubled. Any other quote is *irregular*.

use wide::u8x64;

use super::options::Escape;

pub(super) const BLOCK_BYTES: usize = 64;

pub(super) type Block = [u8; BLOCK_BYTES];

/// Returns the positions of `byte`.
#[inline(always)]
pub(super) fn find_portably(block: &Block, byte: u8) -> u64 {
    u8x64::from_array(*block).simd_eq(u8x64::splat(byte)).to_bitmask()
}

/// Moves a mask on by one byte. `carry` takes its last bit to the next block.
#[inline(always)]
fn after(mask: u64, carry: &mut u64) -> u64 {
    mask << 1 | std::mem::replace(carry, mask >> 63)
}

/// Returns the positions below the lowest one of `mask`, or all if it is empty.
#[inline(always)]
pub(super) fn before_first(mask: u64) -> u64 {
    mask.wrapping_sub(1) & !mask
}

/// The masks of one block.
pub(super) struct Structure {
    /// The separators and line endings that end a cell.
    pub(super) cell_ends: u64,
    pub(super) row_ends: u64,
    /// The doubled quotes, and the line breaks in quoted cells.
    pub(super) escapes: u64,
    /// Whether the block has a quote or backslash that breaks the parity. The masks end before it.
    pub(super) is_irregular: bool,
}

/// The syntax of a table.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) separator: u8,
    pub(super) has_quotes: bool,
    pub(super) escape: Escape,
}

/// The state of the last byte before a block.
#[derive(Default)]
pub(super) struct Carry {
    /// All ones if that byte is in a quoted cell.
    quoted: u64,
    is_text: u64,
    closing: u64,
    carriage_return: u64,
}

impl Dialect {
    #[inline(always)]
    pub(super) fn structure(self, find: impl Fn(u8) -> u64, carry: &mut Carry) -> Structure {
        let (feeds, returns) = (find(b'\n'), find(b'\r'));
        let breaks = feeds | returns;
        let delimiters = breaks | find(self.separator);
        let quotes = if self.has_quotes { find(b'"') } else { 0 };
        let backslashes = if self.escape == Escape::Backslash { find(b'\\') } else { 0 };
        let parity = [1, 2, 4, 8, 16, 32].iter().fold(quotes, |sum, shift| sum ^ sum << shift);
        // It includes the opening quote, but not the closing one.
        let quoted = parity ^ carry.quoted;
        carry.quoted = (quoted.cast_signed() >> 63).cast_unsigned();
        let (opening, after_closing) =
            (quotes & quoted, after(quotes & !quoted, &mut carry.closing));
        let irregular = opening & after(!delimiters, &mut carry.is_text) & !after_closing
            | after_closing & !(delimiters | quotes)
            | backslashes & quoted;
        let regular = before_first(irregular);
        let outside = regular & !quoted & !(feeds & after(returns, &mut carry.carriage_return));
        Structure {
            cell_ends: delimiters & outside,
            row_ends: breaks & outside,
            escapes: (opening & after_closing | breaks & quoted) & regular,
            is_irregular: irregular != 0,
        }
    }

    /// Skips whole blocks from the start of `text`, which is outside quotes and starts a cell, until
    /// one is irregular. Returns the last offset that is again like that.
    pub(super) fn skip_cells(self, text: &[u8]) -> usize {
        let (mut carry, mut skipped) = (Carry::default(), 0);
        for (index, block) in text.as_chunks::<BLOCK_BYTES>().0.iter().enumerate() {
            let Structure { cell_ends, is_irregular, .. } =
                self.structure(|byte| find_portably(block, byte), &mut carry);
            if let Some(last) = cell_ends.checked_ilog2() {
                skipped = index * BLOCK_BYTES + last as usize + 1;
            }
            if is_irregular {
                break;
            }
        }
        skipped
    }
}
