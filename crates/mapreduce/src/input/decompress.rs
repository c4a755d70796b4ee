//! Decompression of input files.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use bzip2::read::MultiBzDecoder;
use flate2::bufread::{GzDecoder, ZlibDecoder};
use lz4_flex::frame::FrameDecoder;

use super::Stream;
use super::format::{FileFormat, HEAD_BYTES, detect_format};

/// The content of a file, after decompression.
pub(super) enum Content<'a> {
    Text(Stream<'a>),
    Tar(Stream<'a>),
    /// A zip archive, which needs random access to the file itself.
    Zip,
}

/// Decodes `stream`, which is the file or archive member `name`. `window` is the base-2 logarithm
/// of the largest window that a decoder may use.
///
/// # Errors
/// Fails if the content is not line-oriented or cannot be read.
pub(super) fn decode<'a>(name: &[u8], stream: Stream<'a>, window: u32) -> io::Result<Content<'a>> {
    let (format, stream) = peek_format(name, stream)?;
    // The limit is ten times the window, which more than covers an LZMA decoder's other state.
    let kibibytes = 10 << window.saturating_sub(10);
    let decoded: Stream<'a> = match format {
        FileFormat::Plain | FileFormat::Utf16 => return Ok(Content::Text(stream)),
        FileFormat::Zlib => Box::new(ZlibStreams(ZlibDecoder::new(BufReader::new(stream)))),
        FileFormat::Gzip => Box::new(GzipMembers::new(BufReader::with_capacity(64 << 10, stream))),
        FileFormat::Zstd => {
            let mut decoder = zstd::stream::read::Decoder::new(stream)?;
            decoder.window_log_max(window)?;
            Box::new(decoder)
        }
        FileFormat::Bzip2 => Box::new(MultiBzDecoder::new(stream)),
        FileFormat::Xz => Box::new(lzma_rust2::XzReader::new_mem_limit(stream, true, kibibytes)),
        FileFormat::Lzma => Box::new(lzma_rust2::LzmaReader::new_mem_limit(
            BufReader::new(stream),
            kibibytes,
            None,
        )?),
        FileFormat::Lz4 => Box::new(Lz4Frames::new(stream)),
        FileFormat::Snappy => Box::new(snap::read::FrameDecoder::new(stream)),
        FileFormat::HadoopSnappy => Box::new(HadoopSnappyReader::new(stream)),
        FileFormat::Tar => return Ok(Content::Tar(stream)),
        FileFormat::Zip => return Ok(Content::Zip),
    };
    match peek_format(b"", decoded)? {
        (FileFormat::Plain | FileFormat::Utf16, text) => Ok(Content::Text(text)),
        (FileFormat::Tar, tar) => Ok(Content::Tar(tar)),
        _ => Err(io::Error::other("the file is compressed twice\nhint: decompress it first")),
    }
}

/// Detects the format of `stream`, and returns it with the whole stream.
fn peek_format<'a>(name: &[u8], mut stream: Stream<'a>) -> io::Result<(FileFormat, Stream<'a>)> {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    (&mut stream).take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    Ok((detect_format(name, &head)?, Box::new(Cursor::new(head).chain(stream))))
}

/// A multi-member gzip decoder that skips zero padding, which BSD tar adds when it writes to a pipe.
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

/// A decoder for concatenated zlib streams, as in Hadoop's `.deflate` files.
struct ZlibStreams<'a>(ZlibDecoder<BufReader<Stream<'a>>>);

impl Read for ZlibStreams<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.0.read(buf)?;
            if read > 0 || buf.is_empty() || self.0.get_mut().fill_buf()?.is_empty() {
                return Ok(read);
            }
            let rest = self.0.reset(BufReader::with_capacity(0, Box::new(io::empty())));
            self.0.reset(rest);
        }
    }
}

/// An LZ4 decoder for concatenated frames.
struct Lz4Frames<'a> {
    decoder: FrameDecoder<NoEof<'a>>,
    has_ended: bool,
}

impl<'a> Lz4Frames<'a> {
    fn new(stream: Stream<'a>) -> Self {
        Self { decoder: FrameDecoder::new(NoEof(BufReader::new(stream))), has_ended: false }
    }
}

impl Read for Lz4Frames<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while !self.has_ended && !buf.is_empty() {
            match self.decoder.read(buf)? {
                // A frame has ended.
                0 => self.has_ended = self.decoder.get_mut().0.fill_buf()?.is_empty(),
                read => return Ok(read),
            }
        }
        Ok(0)
    }
}

/// A reader for which the end of input is an error. The LZ4 decoder would accept it between the
/// blocks of a frame.
struct NoEof<'a>(BufReader<Stream<'a>>);

impl Read for NoEof<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buf)? {
            0 if !buf.is_empty() => Err(io::Error::other("the lz4 file is truncated")),
            read => Ok(read),
        }
    }
}

/// A decoder for Hadoop's snappy format. Each block is its uncompressed length followed by
/// length-prefixed compressed chunks.
struct HadoopSnappyReader<'a> {
    inner: Stream<'a>,
    /// The uncompressed bytes remaining in the current block.
    block_remaining: usize,
    text: Vec<u8>,
    consumed: usize,
}

/// The size limit for a block. Hadoop's default block size is 256 KiB.
const BLOCK_BYTES_MAX: usize = 64 << 20;

impl<'a> HadoopSnappyReader<'a> {
    fn new(inner: Stream<'a>) -> Self {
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

impl Read for HadoopSnappyReader<'_> {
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
        text_of(b"", &bytes)
    }

    fn text_of(name: &[u8], bytes: &[u8]) -> io::Result<Vec<u8>> {
        let Content::Text(mut stream) = decode(name, Box::new(bytes), 23)? else {
            panic!("an archive");
        };
        let mut text = Vec::new();
        stream.read_to_end(&mut text)?;
        Ok(text)
    }

    #[test]
    fn rejects_every_truncation_of_lz4_and_zlib() {
        let lines: String = (0..20_000).map(|n| format!("line {}\n", n % 7)).collect();
        let blocks =
            lz4_flex::frame::FrameInfo::new().block_size(lz4_flex::frame::BlockSize::Max64KB);
        let mut lz4 = lz4_flex::frame::FrameEncoder::with_frame_info(blocks, Vec::new());
        lz4.write_all(lines.as_bytes()).unwrap();
        let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
        zlib.write_all(lines.as_bytes()).unwrap();
        for whole in [lz4.finish().unwrap(), zlib.finish().unwrap()] {
            assert!(text(whole.repeat(2)).unwrap() == lines.repeat(2).as_bytes());
            for length in 16..whole.len() {
                assert!(text_of(b"", &whole[..length]).is_err(), "{length} of {}", whole.len());
            }
        }
    }

    #[test]
    fn decodes_members_and_padding() {
        let lines: String = (0..40_000).map(|n| format!("Köln {n} 𝔘\n")).collect();
        let text_bytes = lines.as_bytes();
        let padded = [gzip(text_bytes), vec![0; 100_000]].concat();
        let parts = text_bytes.split_at(100_001);
        let cases = [
            text_bytes.to_vec(),
            gzip(text_bytes),
            padded,
            [gzip(parts.0), vec![0; 3], gzip(parts.1)].concat(),
            zstd::encode_all(text_bytes, 3).expect("compressed"),
        ];
        for (number, case) in cases.into_iter().enumerate() {
            let decoded = text(case).expect("read");
            assert!(decoded == text_bytes, "case {number}");
        }
    }

    #[test]
    fn rejects_truncated_and_nested_gzip() {
        let whole = gzip(b"some text\n");
        assert!(text(whole[..whole.len() - 3].to_vec()).is_err());
        assert!(text(gzip(&whole)).unwrap_err().to_string().contains("compressed twice"));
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
        let read = |file: &[u8]| text_of(b"x.snappy", file);
        assert_eq!(read(&file).expect("text"), b"one\ntwo\nthree\n");
        assert!(read(&file[..file.len() - 2]).is_err());
        assert!(read(b"no snappy at all\n").is_err());
    }
}
