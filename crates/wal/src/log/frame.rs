//! Log frames. A frame holds the records of one group commit. See `docs/internals/formats.md` for
//! the layout.

/// The size of a frame header.
pub(super) const HEADER: usize = 56;
/// The alignment of frames within a segment.
pub(super) const ALIGN: usize = 8;
const MAGIC: [u8; 4] = *b"KFRM";

/// A frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    /// The segment's generation, which changes each time the file is reused.
    pub generation: u64,
    /// The frame's sequence number, starting at 1.
    pub sequence: u64,
    /// The highest sequence number that was synced when this frame was written.
    pub durable: u64,
    /// The number of the oldest segment needed at that time.
    pub oldest: u64,
    /// The previous frame's CRC.
    pub previous: u32,
    /// The number of records in the body.
    pub records: u32,
    /// This frame's CRC, computed by [`Frame::seal`].
    pub crc: u32,
    /// The body's length in bytes.
    pub length: u32,
}

impl Frame {
    /// Returns the frame's size in a segment, including header and padding.
    pub(super) fn size(&self) -> u64 {
        padded(HEADER + self.length as usize) as u64
    }

    /// Encodes the header into the first [`HEADER`] bytes of `buffer`, the rest of which is the
    /// body. Returns the frame's CRC.
    pub(super) fn seal(&self, buffer: &mut [u8]) -> u32 {
        let length = (buffer.len() - HEADER) as u32;
        buffer[4..8].copy_from_slice(&MAGIC);
        buffer[8..16].copy_from_slice(&self.generation.to_le_bytes());
        buffer[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        buffer[24..32].copy_from_slice(&self.durable.to_le_bytes());
        buffer[32..40].copy_from_slice(&self.oldest.to_le_bytes());
        buffer[40..44].copy_from_slice(&length.to_le_bytes());
        buffer[44..48].copy_from_slice(&self.previous.to_le_bytes());
        buffer[48..52].copy_from_slice(&self.records.to_le_bytes());
        buffer[52..56].copy_from_slice(&[0; 4]);
        let crc = crc32c::crc32c(&buffer[4..]);
        buffer[..4].copy_from_slice(&crc.to_le_bytes());
        crc
    }

    /// Parses the frame at the start of `bytes`, and returns it with its body. Returns `None`
    /// unless it is complete, has a valid CRC, and belongs to `generation`.
    pub(super) fn parse(bytes: &[u8], generation: u64) -> Option<(Self, &[u8])> {
        let frame = Self::header(bytes, generation)?;
        let end = HEADER.checked_add(frame.length as usize)?;
        let encoded = bytes.get(..end)?;
        (crc32c::crc32c(&encoded[4..]) == frame.crc).then_some((frame, &encoded[HEADER..]))
    }

    /// Parses the header at the start of `bytes`. Checks the magic number and generation, but not
    /// the CRC.
    pub(super) fn header(bytes: &[u8], generation: u64) -> Option<Self> {
        let bytes = bytes.get(..HEADER)?;
        if bytes[4..8] != MAGIC || u64_at(bytes, 8) != generation {
            return None;
        }
        Some(Self {
            crc: u32_at(bytes, 0),
            generation,
            sequence: u64_at(bytes, 16),
            durable: u64_at(bytes, 24),
            oldest: u64_at(bytes, 32),
            length: u32_at(bytes, 40),
            previous: u32_at(bytes, 44),
            records: u32_at(bytes, 48),
        })
    }
}

/// Returns the next aligned offset, from `at` on, that has a frame's magic number.
pub(super) fn next_magic(bytes: &[u8], at: usize) -> usize {
    let rest = bytes.get(at..).unwrap_or(&[]).as_chunks::<ALIGN>().0.iter();
    at + ALIGN * rest.take_while(|chunk| chunk[4..] != MAGIC).count()
}

/// Rounds `size` up to the frame alignment.
pub(super) const fn padded(size: usize) -> usize {
    size.next_multiple_of(ALIGN)
}

/// Reads a little-endian `u32` at `at`. Panics if out of bounds, so check the length first.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(number)
}

/// Reads a little-endian `u64` at `at`. Panics if out of bounds, so check the length first.
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(number)
}
