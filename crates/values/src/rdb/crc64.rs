//! The RDB checksum: CRC-64 with the Jones polynomial, reflected.

use crc::{CRC_64_REDIS, Crc, Table};

/// Slicing-by-16, since an import checksums every byte of its file.
static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub(super) fn checksum(bytes: &[u8]) -> u64 {
    CRC.checksum(bytes)
}

/// Extends the `checksum` of the preceding bytes by `bytes`.
pub(super) fn update(checksum: u64, bytes: &[u8]) -> u64 {
    // The crate reflects the initial value, and `checksum` is reflected already.
    let mut digest = CRC.digest_with_initial(checksum.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    #[test]
    fn matches_test_vector() {
        assert_eq!(super::checksum(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(super::update(super::checksum(b"1234"), b"56789"), 0xe9c6_d914_c4b8_d9ca);
    }
}
