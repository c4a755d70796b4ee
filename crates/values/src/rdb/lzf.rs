//! LZF decompression.
//!
//! ```text
//! text    := step*
//! step    := 000nnnnn · n+1 bytes                       literal bytes
//!          | nnnooooo oooooooo                          copy n+2 bytes from offset o+1 back
//!          | 111ooooo nnnnnnnn oooooooo                 copy n+9 bytes from offset o+1 back
//! ```

/// Decompresses `compressed`. Returns `None` unless it is valid and yields exactly `length` bytes.
pub(super) fn decompress(compressed: &[u8], length: usize) -> Option<Vec<u8>> {
    // The maximum compression ratio, which bounds the allocation for a bogus length.
    const RATIO_MAX: usize = 88;
    if length > compressed.len().saturating_mul(RATIO_MAX) {
        return None;
    }
    let mut output = Vec::with_capacity(length);
    let mut rest = compressed.iter().copied();
    while let Some(first) = rest.next() {
        if first < 0x20 {
            for _ in 0..=first {
                output.push(rest.next()?);
            }
        } else {
            let count = match first >> 5 {
                7 => usize::from(rest.next()?) + 9,
                count => usize::from(count) + 2,
            };
            let distance = (usize::from(first & 0x1f) << 8 | usize::from(rest.next()?)) + 1;
            let start = output.len().checked_sub(distance)?;
            // The source may overlap the output, so copy byte by byte.
            for at in start..start + count {
                output.push(output[at]);
            }
        }
        if output.len() > length {
            return None;
        }
    }
    (output.len() == length).then_some(output)
}

#[cfg(test)]
mod tests {
    use super::decompress;

    #[test]
    fn handles_overlapping_copies() {
        assert_eq!(decompress(b"\x01ab\x40\x01\x00c", 7).unwrap(), b"abababc");
        assert_eq!(decompress(b"\x00a\xe0\xff\x00", 265).unwrap(), vec![b'a'; 265]);
        for (compressed, length) in
            [(&b"\x01a"[..], 2), (b"\x40\x00", 4), (b"\x00a", 2), (b"\x01ab", 1)]
        {
            assert_eq!(decompress(compressed, length), None);
        }
        assert_eq!(decompress(b"\x00a", usize::MAX), None);
    }
}
