//! Decompression and transcoding of input files.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use bzip2::read::MultiBzDecoder;
use flate2::bufread::GzDecoder;
use lz4_flex::frame::FrameDecoder;

use super::Stream;
use super::archive::{ConcatenatedMembers, Tar};
use super::format::{ByteOrder, FileFormat, HEAD_BYTES, detect_format, detect_utf16};

/// The maximum number of nested encodings. A compressed file may be compressed again, for example a
/// log that was served with `Content-Encoding`.
const LAYERS_MAX: usize = 3;

/// Returns the decoded text of `stream`, which is the file `name` or a member of it. `window` is
/// the base-2 logarithm of the largest window that a decoder may use.
///
/// # Errors
/// Fails if the content is not line-oriented or cannot be read.
pub(super) fn decode(name: &[u8], stream: Stream, window: u32) -> io::Result<Stream> {
    decode_layers(name, stream, window, LAYERS_MAX)
}

fn decode_layers(
    name: &[u8],
    mut stream: Stream,
    window: u32,
    layers: usize,
) -> io::Result<Stream> {
    let head = read_head(&mut stream)?;
    let format = detect_format(name, &head)?;
    let stream: Stream = Box::new(Cursor::new(head).chain(stream));
    if layers == 0 && format != FileFormat::Plain {
        return Err(io::Error::other("too many nested compression layers"));
    }
    let decoded: Stream = match format {
        FileFormat::Plain => return Ok(stream),
        FileFormat::Utf16 => return Utf16Reader::new(stream).map(|text| Box::new(text) as Stream),
        FileFormat::Gzip => Box::new(GzipMembers::new(BufReader::new(stream))),
        FileFormat::Zstd => {
            let mut decoder = zstd::stream::read::Decoder::new(stream)?;
            decoder.window_log_max(window)?;
            Box::new(decoder)
        }
        FileFormat::Bzip2 => Box::new(MultiBzDecoder::new(stream)),
        FileFormat::Xz => {
            // The limit is ten times the window, which more than covers the decoder's other state.
            let kibibytes = 10 << window.saturating_sub(10);
            Box::new(lzma_rust2::XzReader::new_mem_limit(stream, true, kibibytes))
        }
        FileFormat::Lz4 => Box::new(Lz4Frames(FrameDecoder::new(BufReader::new(stream)))),
        FileFormat::Snappy => Box::new(snap::read::FrameDecoder::new(stream)),
        FileFormat::HadoopSnappy => Box::new(HadoopSnappyReader::new(stream)),
        FileFormat::Tar => {
            let files = Tar::new(stream);
            return Ok(Box::new(ConcatenatedMembers::new(files, move |file| {
                decode_layers(b"", file, window, layers - 1)
            })));
        }
        FileFormat::Zip => {
            let message =
                "nested zip archives are not supported\nhint: extract the archive with `unzip`";
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
    };
    decode_layers(b"", decoded, window, layers - 1)
}

pub(super) fn read_head(stream: &mut Stream) -> io::Result<Vec<u8>> {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    stream.take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    Ok(head)
}

/// A multi-member gzip decoder that skips the zero padding left by tapes and block devices.
struct GzipMembers<R> {
    /// The current member's decoder, or `None` after the last member.
    decoder: Option<GzDecoder<R>>,
}

impl<R: BufRead> GzipMembers<R> {
    fn new(inner: R) -> Self {
        Self { decoder: Some(GzDecoder::new(inner)) }
    }

    /// Advances to the next member, if there is one.
    fn next_member(&mut self) -> io::Result<()> {
        let Some(decoder) = self.decoder.take() else { return Ok(()) };
        let mut rest = decoder.into_inner();
        loop {
            let bytes = rest.fill_buf()?;
            let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
            if bytes.is_empty() {
                return Ok(());
            }
            if zeros == 0 {
                self.decoder = Some(GzDecoder::new(rest));
                return Ok(());
            }
            rest.consume(zeros);
        }
    }
}

impl<R: BufRead> Read for GzipMembers<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while let Some(decoder) = &mut self.decoder {
            let read = decoder.read(buf)?;
            if read > 0 || buf.is_empty() {
                return Ok(read);
            }
            self.next_member()?;
        }
        Ok(0)
    }
}

/// An LZ4 decoder for concatenated frames.
struct Lz4Frames(FrameDecoder<BufReader<Stream>>);

impl Read for Lz4Frames {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.0.read(buf)?;
            if read > 0 || buf.is_empty() || self.0.get_mut().fill_buf()?.is_empty() {
                return Ok(read);
            }
        }
    }
}

/// A decoder for Hadoop's snappy format. Each block is its uncompressed length followed by
/// length-prefixed compressed chunks.
struct HadoopSnappyReader {
    inner: Stream,
    /// The uncompressed bytes remaining in the current block.
    block_remaining: usize,
    text: Vec<u8>,
    consumed: usize,
}

/// The size limit for a block. Hadoop's default block size is 256 KiB.
const BLOCK_BYTES_MAX: usize = 64 << 20;

impl HadoopSnappyReader {
    fn new(inner: Stream) -> Self {
        Self { inner, block_remaining: 0, text: Vec::new(), consumed: 0 }
    }

    /// Reads a big-endian length, or returns `None` at EOF.
    fn read_length(&mut self) -> io::Result<Option<usize>> {
        let mut length = [0; 4];
        let read = (&mut self.inner).take(4).read(&mut length)?;
        if read == 0 {
            return Ok(None);
        }
        self.inner.read_exact(length.get_mut(read..).unwrap_or_default())?;
        let length = u32::from_be_bytes(length) as usize;
        if length > BLOCK_BYTES_MAX {
            return Err(io::Error::other(
                "the file is named .snappy but is not in Hadoop's snappy format",
            ));
        }
        Ok(Some(length))
    }

    /// Decompresses the next chunk. Returns false at EOF.
    fn fill(&mut self) -> io::Result<bool> {
        while self.block_remaining == 0 {
            match self.read_length()? {
                Some(length) => self.block_remaining = length,
                None => return Ok(false),
            }
        }
        let length = self.read_length()?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut compressed = Vec::new();
        if (&mut self.inner).take(length as u64).read_to_end(&mut compressed)? < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if snap::raw::decompress_len(&compressed).map_err(io::Error::other)? > self.block_remaining
        {
            return Err(io::Error::other("snappy chunk exceeds its block length"));
        }
        self.text =
            snap::raw::Decoder::new().decompress_vec(&compressed).map_err(io::Error::other)?;
        self.block_remaining -= self.text.len();
        self.consumed = 0;
        Ok(true)
    }
}

impl Read for HadoopSnappyReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.consumed == self.text.len() {
            if !self.fill()? {
                return Ok(0);
            }
        }
        let read = self.text.get(self.consumed..).unwrap_or_default().read(buf)?;
        self.consumed += read;
        Ok(read)
    }
}

/// A UTF-16 to UTF-8 transcoder. Unpaired surrogates become U+FFFD.
struct Utf16Reader {
    inner: Stream,
    order: ByteOrder,
    /// Input bytes that are not yet decoded.
    pending: Vec<u8>,
    /// Decoded text, of which the first `taken` bytes are consumed.
    text: String,
    consumed: usize,
}

impl Utf16Reader {
    fn new(mut inner: Stream) -> io::Result<Self> {
        let head = read_head(&mut inner)?;
        let order = detect_utf16(&head).unwrap_or(ByteOrder::LittleEndian);
        Ok(Self { inner, order, pending: head, text: String::new(), consumed: 0 })
    }

    /// Reads and decodes more input. Returns false at the end of the text.
    fn fill(&mut self) -> io::Result<bool> {
        const BYTES: u64 = 64 << 10;
        let before = self.pending.len();
        (&mut self.inner).take(BYTES).read_to_end(&mut self.pending)?;
        let is_end = self.pending.len() == before;
        let (pairs, odd) = self.pending.as_chunks::<2>();
        let unit = |pair: &[u8; 2]| match self.order {
            ByteOrder::LittleEndian => u16::from_le_bytes(*pair),
            ByteOrder::BigEndian => u16::from_be_bytes(*pair),
        };
        // Hold back a trailing high surrogate until its low surrogate arrives.
        let is_high_surrogate = |pair: &[u8; 2]| (0xd800..0xdc00).contains(&unit(pair));
        let whole =
            pairs.len() - usize::from(!is_end && pairs.last().is_some_and(is_high_surrogate));
        let characters = char::decode_utf16(pairs.iter().take(whole).map(unit));
        self.text.clear();
        self.text.extend(characters.map(|decoded| decoded.unwrap_or(char::REPLACEMENT_CHARACTER)));
        if is_end && !odd.is_empty() {
            self.text.push(char::REPLACEMENT_CHARACTER);
        }
        self.consumed = 0;
        self.pending.drain(..if is_end { self.pending.len() } else { 2 * whole });
        Ok(!is_end || !self.text.is_empty())
    }
}

impl Read for Utf16Reader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.consumed == self.text.len() {
            if !self.fill()? {
                return Ok(0);
            }
        }
        let ready = self.text.as_bytes().get(self.consumed..).unwrap_or_default();
        let count = ready.len().min(buf.len());
        if let (Some(to), Some(from)) = (buf.get_mut(..count), ready.get(..count)) {
            to.copy_from_slice(from);
        }
        self.consumed += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(bytes).expect("written");
        encoder.finish().expect("written")
    }

    fn text(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        decode(b"", Box::new(Cursor::new(bytes)), 23)?.read_to_end(&mut text)?;
        Ok(text)
    }

    #[test]
    fn decodes_nested_formats() {
        let lines: String = (0..40_000).map(|n| format!("Köln {n} 𝔘\n")).collect();
        let text_bytes = lines.as_bytes();
        let utf16 = |order: fn(u16) -> [u8; 2], bom: &str| -> Vec<u8> {
            format!("{bom}{lines}").encode_utf16().flat_map(order).collect()
        };
        let padded = [gzip(text_bytes), vec![0; 100_000]].concat();
        let parts = text_bytes.split_at(100_001);
        let cases = [
            text_bytes.to_vec(),
            gzip(text_bytes),
            padded,
            [gzip(parts.0), vec![0; 3], gzip(parts.1)].concat(),
            gzip(&gzip(text_bytes)),
            zstd::encode_all(text_bytes, 3).expect("compressed"),
            utf16(u16::to_le_bytes, "\u{feff}"),
            utf16(u16::to_be_bytes, "\u{feff}"),
            utf16(u16::to_le_bytes, ""),
            gzip(&utf16(u16::to_le_bytes, "\u{feff}")),
        ];
        for (number, case) in cases.into_iter().enumerate() {
            let decoded = text(case).expect("read");
            let decoded = decoded.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&decoded);
            assert!(decoded == text_bytes, "case {number}");
        }
    }

    #[test]
    fn rejects_truncated_gzip_and_replaces_broken_utf16() {
        let whole = gzip(b"some text\n");
        assert!(text(whole[..whole.len() - 3].to_vec()).is_err());
        let odd = [&b"\xff\xfea\0"[..], b"\x3d\xd8", b"b"].concat();
        assert_eq!(text(odd).expect("text"), "\u{feff}a\u{fffd}\u{fffd}".as_bytes());
    }

    #[test]
    fn decodes_hadoop_snappy() {
        let compress =
            |text: &[u8]| snap::raw::Encoder::new().compress_vec(text).expect("compressed");
        let (first, second, third) = (compress(b"one\nt"), compress(b"wo\n"), compress(b"three\n"));
        let length = |bytes: usize| (bytes as u32).to_be_bytes();
        let file = [
            &length(8)[..],
            &length(first.len()),
            &first,
            &length(second.len()),
            &second,
            &length(0),
            &length(6),
            &length(third.len()),
            &third,
        ]
        .concat();
        let read = |file: &[u8]| -> io::Result<String> {
            let mut text = String::new();
            let file: Stream = Box::new(Cursor::new(file.to_vec()));
            decode(b"x.snappy", file, 23)?.read_to_string(&mut text)?;
            Ok(text)
        };
        assert_eq!(read(&file).expect("text"), "one\ntwo\nthree\n");
        assert!(read(&file[..file.len() - 2]).is_err());
        assert!(read(b"no snappy at all\n").is_err());
    }
}
