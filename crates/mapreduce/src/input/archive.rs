//! Tar and zip readers, which concatenate an archive's members into one text stream.

use std::io::{self, Read};
use std::sync::{Arc, Mutex, PoisonError};

use flate2::Crc;
use flate2::read::DeflateDecoder;

use super::Stream;
use super::format::office_document_error;
use super::source::{InputSource, RangeReader};

/// A sequential reader of archive members.
pub(super) trait Archive: Send {
    /// Returns the next input member, or `None` after the last one. The previous member's stream
    /// must no longer be read.
    fn next(&mut self) -> io::Result<Option<Stream>>;
}

/// The concatenation of an archive's members, each decoded by `unpack` and newline-terminated.
pub(super) struct ConcatenatedMembers {
    archive: Box<dyn Archive>,
    unpack: Box<dyn FnMut(Stream) -> io::Result<Stream> + Send>,
    file: Option<Stream>,
    last_byte: u8,
}

impl ConcatenatedMembers {
    pub(super) fn new(
        archive: impl Archive + 'static,
        unpack: impl FnMut(Stream) -> io::Result<Stream> + Send + 'static,
    ) -> Self {
        ConcatenatedMembers {
            archive: Box::new(archive),
            unpack: Box::new(unpack),
            file: None,
            last_byte: b'\n',
        }
    }
}

impl Read for ConcatenatedMembers {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(file) = &mut self.file {
                let read = file.read(buf)?;
                if let Some(last) = read.checked_sub(1).and_then(|last| buf.get(last)) {
                    self.last_byte = *last;
                }
                if read > 0 || buf.is_empty() {
                    return Ok(read);
                }
                self.file = None;
            }
            if let Some(newline) = buf.first_mut().filter(|_| self.last_byte != b'\n') {
                (*newline, self.last_byte) = (b'\n', b'\n');
                return Ok(1);
            }
            let Some(file) = self.archive.next()? else { return Ok(0) };
            self.file = Some(strip_bom((self.unpack)(file)?)?);
        }
    }
}

/// Strips a member's byte-order mark, since the line reader only strips one at the start of a file.
fn strip_bom(mut text: Stream) -> io::Result<Stream> {
    let mut first = Vec::new();
    (&mut text).take(3).read_to_end(&mut first)?;
    let first = if first == b"\xef\xbb\xbf" { Vec::new() } else { first };
    Ok(Box::new(io::Cursor::new(first).chain(text)))
}

/// Returns whether a member counts as input. As in directories, it does not if a path component
/// starts with `.` or `_`.
fn is_input(name: &[u8]) -> bool {
    let hidden = |part: &[u8]| part.starts_with(b"_") || part.starts_with(b".") && part != b".";
    !name.split(|byte| *byte == b'/').any(hidden)
}

/// A tar archive, read in a single sequential pass.
pub(super) struct Tar {
    member: Arc<Mutex<Member>>,
}

/// The unread part of the current tar member.
struct Member {
    archive: Stream,
    remaining: u64,
    /// The number of zero bytes that pad the member to a block boundary.
    padding: u64,
}

const TAR_BLOCK: u64 = 512;

/// The size limit for pax and GNU extended headers, which hold long names and large sizes.
const EXTENDED_HEADER_BYTES_MAX: u64 = 1 << 20;

impl Tar {
    pub(super) fn new(archive: Stream) -> Tar {
        Tar { member: Arc::new(Mutex::new(Member { archive, remaining: 0, padding: 0 })) }
    }
}

impl Read for Member {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = (&mut self.archive).take(self.remaining).read(buf)?;
        if read == 0 && self.remaining > 0 && !buf.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.remaining -= read as u64;
        Ok(read)
    }
}

impl Member {
    fn begin(&mut self, bytes: u64) {
        (self.remaining, self.padding) = (bytes, bytes.next_multiple_of(TAR_BLOCK) - bytes);
    }

    fn skip(&mut self) -> io::Result<()> {
        io::copy(self, &mut io::sink())?;
        self.skip_padding()
    }

    fn skip_padding(&mut self) -> io::Result<()> {
        let padding = std::mem::take(&mut self.padding);
        io::copy(&mut (&mut self.archive).take(padding), &mut io::sink()).map(|_| ())
    }
}

/// Parses a numeric header field: octal, or base-256 if the high bit is set.
fn parse_tar_number(field: &[u8]) -> Option<u64> {
    if let Some((first, rest)) = field.split_first()
        && first & 0x80 != 0
    {
        return rest.iter().try_fold(u64::from(first & 0x7f), |sum, byte| {
            sum.checked_mul(256)?.checked_add(u64::from(*byte))
        });
    }
    let text = std::str::from_utf8(field).ok()?;
    u64::from_str_radix(text.trim_matches(['\0', ' ']), 8).ok()
}

/// Returns the value of the last pax record `LENGTH KEY=VALUE` with the given key.
fn pax_record<'a>(records: &'a [u8], key: &str) -> Option<&'a [u8]> {
    let lines = records.split(|byte| *byte == b'\n');
    lines
        .filter_map(|line| {
            let space = line.iter().position(|byte| *byte == b' ')?;
            line.get(space + 1..)?.strip_prefix(key.as_bytes())?.strip_prefix(b"=")
        })
        .next_back()
}

impl Archive for Tar {
    fn next(&mut self) -> io::Result<Option<Stream>> {
        let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "corrupt tar archive");
        let mut member = self.member.lock().unwrap_or_else(PoisonError::into_inner);
        member.skip()?;
        let (mut long_name, mut long_size) = (None, None);
        loop {
            let mut header = [0; TAR_BLOCK as usize];
            match member.archive.read(&mut header)? {
                0 => return Ok(None),
                read => member.archive.read_exact(header.get_mut(read..).unwrap_or_default())?,
            }
            if header.iter().all(|byte| *byte == 0) {
                return Ok(None);
            }
            let size = parse_tar_number(&header[124..136]).ok_or_else(corrupt)?;
            let kind = header[156];
            // A pax (`x`) or GNU long name (`L`) header overrides fields of the next header.
            if matches!(kind, b'x' | b'L') {
                if size > EXTENDED_HEADER_BYTES_MAX {
                    return Err(corrupt());
                }
                member.begin(size);
                let mut records = Vec::new();
                member.read_to_end(&mut records)?;
                member.skip_padding()?;
                if kind == b'L' {
                    long_name = Some(records);
                } else {
                    long_name = pax_record(&records, "path").map(<[u8]>::to_vec).or(long_name);
                    let size = pax_record(&records, "size");
                    long_size = size.and_then(|size| std::str::from_utf8(size).ok()?.parse().ok());
                }
                continue;
            }
            let short = header[..100].split(|byte| *byte == 0).next().unwrap_or_default();
            let name = long_name.take().unwrap_or_else(|| short.to_vec());
            member.begin(long_size.take().unwrap_or(size));
            // Only regular files are input.
            if matches!(kind, 0 | b'0' | b'7') && is_input(&name) {
                return Ok(Some(Box::new(SharedMember(Arc::clone(&self.member)))));
            }
            member.skip()?;
        }
    }
}

/// A shared handle to the current member, for its decoder.
struct SharedMember(Arc<Mutex<Member>>);

impl Read for SharedMember {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).read(buf)
    }
}

/// A zip archive, read through the central directory at its end.
pub(super) struct Zip {
    archive: Arc<InputSource>,
    bytes: u64,
    files: std::vec::IntoIter<ZipFile>,
}

#[derive(Debug)]
struct ZipFile {
    header: u64,
    compressed_bytes: u64,
    method: u16,
    crc: u32,
}

const ZIP_END: &[u8] = b"PK\x05\x06";
const ZIP_END_BYTES: u64 = 22;
const ZIP_DIRECTORY_BYTES_MAX: u64 = 256 << 20;

fn zip_corrupt() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the zip archive is damaged or cut")
}

/// Reads an `N`-byte little-endian integer at offset `offset`.
fn read_le<const N: usize>(bytes: &[u8], offset: usize) -> io::Result<u64> {
    let field = bytes.get(offset..).and_then(<[u8]>::first_chunk::<N>).ok_or_else(zip_corrupt)?;
    Ok(field.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}

fn read_range(source: &InputSource, start: u64, bytes: u64) -> io::Result<Vec<u8>> {
    let mut data = Vec::new();
    let mut position = start;
    let mut buf = vec![0; 64 << 10];
    while position < start + bytes {
        let limit = usize::try_from(start + bytes - position).unwrap_or(buf.len()).min(buf.len());
        match source.read_at(buf.get_mut(..limit).unwrap_or_default(), position)? {
            0 => return Err(zip_corrupt()),
            read => {
                data.extend_from_slice(buf.get(..read).unwrap_or_default());
                position += read as u64;
            }
        }
    }
    Ok(data)
}

impl Zip {
    /// Reads the central directory.
    ///
    /// # Errors
    /// Fails if the file is not a valid zip archive, is an Office document, is encrypted, or uses
    /// an unsupported compression method.
    pub(super) fn open(archive: InputSource, bytes: u64) -> io::Result<Zip> {
        // The end-of-central-directory record may be followed by a comment of up to 64 KiB.
        let tail_bytes = bytes.min(ZIP_END_BYTES + 0xffff);
        let tail = read_range(&archive, bytes - tail_bytes, tail_bytes)?;
        let end = memchr::memmem::rfind(&tail, ZIP_END).ok_or_else(zip_corrupt)?;
        let record = tail.get(end..).unwrap_or_default();
        let mut size = read_le::<4>(record, 12)?;
        let mut start = read_le::<4>(record, 16)?;
        if size == 0xffff_ffff || start == 0xffff_ffff {
            // ZIP64: the directory's size and offset are in a separate record, found via the
            // locator.
            let locator = tail.get(end.saturating_sub(20)..end).unwrap_or_default();
            let record = read_range(&archive, read_le::<8>(locator, 8)?, 56)?;
            (size, start) = (read_le::<8>(&record, 40)?, read_le::<8>(&record, 48)?);
        }
        if size > ZIP_DIRECTORY_BYTES_MAX || start.checked_add(size).is_none_or(|end| end > bytes) {
            return Err(zip_corrupt());
        }
        let directory = read_range(&archive, start, size)?;
        let mut rest = directory.as_slice();
        let mut files = Vec::new();
        while rest.starts_with(b"PK\x01\x02") {
            let [name, extra, comment] = [28, 30, 32].map(|offset| read_le::<2>(rest, offset));
            let (name, extra, comment) = (name? as usize, extra? as usize, comment? as usize);
            let file_name = rest.get(46..46 + name).ok_or_else(zip_corrupt)?;
            let extra_field = rest.get(46 + name..46 + name + extra).ok_or_else(zip_corrupt)?;
            if file_name == b"[Content_Types].xml" {
                return Err(office_document_error());
            }
            if !file_name.ends_with(b"/") && is_input(file_name) {
                if read_le::<2>(rest, 8)? & 1 == 1 {
                    return Err(io::Error::other("encrypted zip archives are not supported"));
                }
                files.push(ZipFile::parse(rest, extra_field)?);
            }
            rest = rest.get(46 + name + extra + comment..).unwrap_or_default();
        }
        Ok(Zip { archive: Arc::new(archive), bytes, files: files.into_iter() })
    }
}

impl ZipFile {
    fn parse(entry: &[u8], mut extra: &[u8]) -> io::Result<ZipFile> {
        let method = read_le::<2>(entry, 10)? as u16;
        let crc = read_le::<4>(entry, 16)? as u32;
        // The uncompressed size, the compressed size and the local header's offset.
        let mut fields = [24, 20, 42].map(|offset| read_le::<4>(entry, offset).unwrap_or(0));
        while extra.len() >= 4 {
            let (id, length) = (read_le::<2>(extra, 0)?, read_le::<2>(extra, 2)? as usize);
            let (field, rest) = extra.split_at_checked(4 + length).ok_or_else(zip_corrupt)?;
            if id == 1 {
                // The ZIP64 extra field holds those of the three values that overflowed, in order.
                let mut offset = 4;
                for value in fields.iter_mut().filter(|value_ref| **value_ref == 0xffff_ffff) {
                    *value = read_le::<8>(field, offset)?;
                    offset += 8;
                }
            }
            extra = rest;
        }
        let [_, compressed, header] = fields;
        if !matches!(method, 0 | 8) {
            let message =
                "unsupported zip compression method\nhint: extract the archive with `unzip`";
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        Ok(ZipFile { header, compressed_bytes: compressed, method, crc })
    }
}

impl Archive for Zip {
    fn next(&mut self) -> io::Result<Option<Stream>> {
        let Some(file) = self.files.next() else { return Ok(None) };
        let header = read_range(&self.archive, file.header, 30)?;
        let header_bytes = read_le::<2>(&header, 26)? + read_le::<2>(&header, 28)? + 30;
        let start = file.header.checked_add(header_bytes).ok_or_else(zip_corrupt)?;
        let end = start.checked_add(file.compressed_bytes).filter(|end| *end <= self.bytes);
        let end = end.ok_or_else(zip_corrupt)?;
        let compressed = RangeReader::range(Arc::clone(&self.archive), start, end);
        let text: Stream = match file.method {
            0 => Box::new(compressed),
            _ => Box::new(DeflateDecoder::new(io::BufReader::new(compressed))),
        };
        Ok(Some(Box::new(CrcReader { text, crc: Crc::new(), expected: file.crc })))
    }
}

/// A stream whose CRC is verified at EOF.
struct CrcReader {
    text: Stream,
    crc: Crc,
    expected: u32,
}

impl Read for CrcReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.text.read(buf)?;
        self.crc.update(buf.get(..read).unwrap_or_default());
        if read == 0 && !buf.is_empty() && self.crc.sum() != self.expected {
            return Err(zip_corrupt());
        }
        Ok(read)
    }
}
