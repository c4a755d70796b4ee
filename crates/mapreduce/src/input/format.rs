//! File format detection by magic number. Extensions are often wrong or, as in `part-00000`,
//! absent.

use std::io;

use encoding_rs::{Encoding, UTF_8};

use crate::input_plan::Codec;

/// The number of leading bytes used for detection.
pub(crate) const HEAD_BYTES: usize = 512;

/// A detected file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileFormat {
    /// Plain text.
    Plain,
    /// UTF-16 text with a byte-order mark.
    Utf16,
    Gzip,
    Zstd,
    Bzip2,
    Xz,
    /// The legacy `.lzma` format.
    Lzma,
    /// A zlib stream, as in Hadoop's `.deflate` files.
    Zlib,
    Lz4,
    /// The snappy frame format.
    Snappy,
    /// Hadoop's snappy block format, which has no magic number and is recognized by its extension.
    HadoopSnappy,
    Tar,
    Zip,
}

impl FileFormat {
    /// Returns the codec that the job plan records for this format.
    pub(crate) fn codec(self) -> Codec {
        match self {
            FileFormat::Plain => Codec::Plain,
            FileFormat::Utf16 => Codec::Utf16,
            FileFormat::Gzip => Codec::Gzip,
            FileFormat::Zstd => Codec::Zstd,
            _ => Codec::Packed,
        }
    }
}

/// The supported formats: offset, magic number and format.
const SUPPORTED: [(usize, &[u8], FileFormat); 13] = [
    (0, b"\x1f\x8b", FileFormat::Gzip),
    (0, b"\x28\xb5\x2f\xfd", FileFormat::Zstd),
    (0, b"BZh", FileFormat::Bzip2),
    (0, b"\xfd7zXZ\0", FileFormat::Xz),
    (0, b"\x5d\0\0", FileFormat::Lzma),
    (0, b"\x78\x01", FileFormat::Zlib),
    (0, b"\x78\x9c", FileFormat::Zlib),
    (0, b"\x78\xda", FileFormat::Zlib),
    (0, b"\x04\x22\x4d\x18", FileFormat::Lz4),
    (0, b"\xff\x06\0\0sNaPpY", FileFormat::Snappy),
    (0, b"PK\x03\x04", FileFormat::Zip),
    (0, b"PK\x05\x06", FileFormat::Zip),
    (257, b"ustar", FileFormat::Tar),
];

/// The unsupported formats: magic number, description, and a command that converts them to text.
const UNSUPPORTED: [(&[u8], &str, &str); 11] = [
    (b"\x1f\x9d", "a compress (.Z) file", "uncompress"),
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive", "7z x"),
    (b"Rar!\x1a\x07", "a rar archive", "unrar x"),
    (b"PAR1\x15", "a Parquet file", "duckdb"),
    (b"ORC", "an ORC file", "orc-tools data"),
    (b"SEQ\x06", "a Hadoop sequence file", "hadoop fs -text"),
    (b"\x89LZO\0", "an lzop file", "lzop -d"),
    (b"\x02\x21\x4c\x18", "lz4's legacy format", "lz4 -d"),
    (b"Obj\x01", "an Avro file", "avro-tools tojson"),
    (b"\xff\xfe\0\0", "text in UTF-32", "iconv -f UTF-32 -t UTF-8"),
    (b"\0\0\xfe\xff", "text in UTF-32", "iconv -f UTF-32 -t UTF-8"),
];

/// Detects the format of the file `name` from its first bytes.
///
/// # Errors
/// Fails if the format is unsupported. The error names the format and suggests a conversion.
pub(crate) fn detect_format(name: &[u8], head: &[u8]) -> io::Result<FileFormat> {
    for (magic, description, command) in UNSUPPORTED {
        if head.starts_with(magic) && confirms_magic(magic, head) {
            let message = format!(
                "unsupported format: {description}\nhint: convert it first with `{command}`"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
    }
    for (offset, magic, format) in SUPPORTED {
        if head.get(offset..).is_some_and(|rest| rest.starts_with(magic))
            && confirms_magic(magic, head)
        {
            return if format == FileFormat::Zip { check_zip(head) } else { Ok(format) };
        }
    }
    // A Zstandard skippable frame, which pzstd writes before the data.
    if matches!(head, [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]) {
        return Ok(FileFormat::Zstd);
    }
    if name.ends_with(b".snappy") && !head.is_empty() {
        return Ok(FileFormat::HadoopSnappy);
    }
    let is_named = |extension: &[u8]| name.ends_with(extension) && is_binary(head);
    if is_named(b".deflate") {
        return Ok(FileFormat::Zlib);
    }
    // Hadoop's other block formats, and Brotli, have no magic number.
    if [&b".lz4"[..], b".lzo_deflate", b".br"].into_iter().any(is_named) {
        let message = "unsupported compression format\nhint: decompress the file first";
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    }
    let is_utf16 = Encoding::for_bom(head).is_some_and(|(encoding, _)| encoding != UTF_8);
    Ok(if is_utf16 { FileFormat::Utf16 } else { FileFormat::Plain })
}

/// Accepts a zip archive unless its first member identifies it as an office document.
fn check_zip(head: &[u8]) -> io::Result<FileFormat> {
    const FIRST: [&[u8]; 6] =
        [b"[Content_Types].xml", b"_rels/", b"docProps/", b"xl/", b"mimetype", b"META-INF/"];
    let name = head.get(30..).unwrap_or_default();
    if FIRST.iter().any(|first| name.starts_with(first)) {
        Err(office_document_error())
    } else {
        Ok(FileFormat::Zip)
    }
}

/// Returns the error for a spreadsheet or other office document.
pub(super) fn office_document_error() -> io::Error {
    let message =
        "unsupported format: an office document, such as .xlsx\nhint: save its sheet as CSV";
    io::Error::new(io::ErrorKind::Unsupported, message)
}

/// Rules out false positives for the magic numbers that can also occur in text.
fn confirms_magic(magic: &[u8], head: &[u8]) -> bool {
    match magic {
        b"BZh" => head.get(4..10).is_some_and(|block| {
            block == b"\x31\x41\x59\x26\x53\x59" || block == b"\x17\x72\x45\x38\x50\x90"
        }),
        // The tar header fields before the magic number are zero-padded.
        b"ustar" => head.get(..257).is_some_and(|fields| fields.contains(&0)),
        b"ORC" => is_binary(head),
        // Hive separates cells with \x01, and these bytes also start text in Latin-1.
        b"\x78\x01" | b"\x78\x9c" | b"\x78\xda" | b"\x5d\0\0" => {
            is_binary(head.get(2..).unwrap_or_default())
        }
        _ => true,
    }
}

/// Returns whether `head` has control characters that text and delimited data do not use.
fn is_binary(head: &[u8]) -> bool {
    head.iter().any(|byte| matches!(byte, 0 | 4..=8 | 14..=25))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_format_from_magic() {
        let detect_ok = |head: &[u8]| detect_format(b"f", head).ok();
        assert_eq!(detect_ok(b"\x1f\x8b\x08\0"), Some(FileFormat::Gzip));
        assert_eq!(detect_ok(b"\x28\xb5\x2f\xfd\0"), Some(FileFormat::Zstd));
        assert_eq!(detect_ok(b"BZh91AY&SY"), Some(FileFormat::Bzip2));
        let word = [&[b'a'; 257][..], b"ustar"].concat();
        for text in [
            &b""[..],
            &word,
            b"PAR1,PAR2\n",
            b"ORCID,name\n",
            b"x\x01y\n1\x012\n",
            b"a",
            b"text\n",
            b"BZhang, 3\n",
            b"\xef\xbb\xbfa,b\r\n",
            b"\0\0\0",
        ] {
            assert_eq!(detect_ok(text), Some(FileFormat::Plain), "{text:?}");
        }
        for text in [&b"\xff\xfea\0"[..], b"\xfe\xff\0a"] {
            assert_eq!(detect_ok(text), Some(FileFormat::Utf16), "{text:?}");
        }
        let mut tar = vec![0; 257];
        tar.extend_from_slice(b"ustar\0");
        for (head, format) in [
            (&b"\xfd7zXZ\0\0"[..], FileFormat::Xz),
            (b"PK\x03\x04...", FileFormat::Zip),
            (&tar, FileFormat::Tar),
        ] {
            assert_eq!(detect_ok(head), Some(format));
        }
        assert_eq!(detect_format(b"x.snappy", b"\0\0\x01").ok(), Some(FileFormat::HadoopSnappy));
    }

    #[test]
    fn unsupported_format_error_has_hint() {
        let sheet = [&b"PK\x03\x04"[..], &[0; 26], b"[Content_Types].xml"].concat();
        for (head, expected) in [
            (&b"PAR1\x15\0"[..], "duckdb"),
            (b"7z\xbc\xaf\x27\x1c", "7z x"),
            (&sheet, "save its sheet as CSV"),
        ] {
            let message = detect_format(b"f", head).expect_err(expected).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
