//! Writing of RDB primitives: lengths and strings.

/// Appends a length-encoded number.
pub(super) fn put_length(out: &mut Vec<u8>, length: u64) {
    match (length, u32::try_from(length)) {
        (0..0x40, _) => out.push(length as u8),
        (0x40..0x4000, _) => out.extend((length as u16 | 0x4000).to_be_bytes()),
        (_, Ok(length)) => {
            out.push(0x80);
            out.extend(length.to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend(length.to_be_bytes());
        }
    }
}

/// Appends a length-prefixed, uncompressed string.
pub fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    put_length(out, text.len() as u64);
    out.extend_from_slice(text);
}
