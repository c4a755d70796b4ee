//! The decoded text of a compressed file or an archive.
//!
//! Archive readers lend out one member at a time, which does not fit a pull interface. A thread
//! therefore decodes the file and sends its text through a bounded channel. This also overlaps
//! decompression with mapping.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use kontiki_platform::names::FileName;

use super::Stream;
use super::archive::{Member, OnMember, walk_tar, walk_zip};
use super::decompress::{Content, decode};
use super::encoding::{CrToLf, LINE_ENDING_SAMPLE_BYTES, has_cr_line_endings, to_utf8};
use super::markers::{OutputDirs, components, is_hidden, is_reserved};
use super::source::{InputSource, RangeReader};
use crate::input_plan::{Codec, InputFile};
use crate::runtime::spawn_thread;

/// The size of the chunks that the decoder thread sends.
const CHUNK_BYTES: usize = 128 * 1024;

/// The base-2 logarithm of the largest window that any decoder may use.
pub(super) const WINDOW_MAX: u32 = 27;

/// The maximum nesting depth of archives.
const DEPTH_MAX: usize = 3;

enum DecodeEvent {
    /// The start of an archive member, with its path.
    Member(Vec<u8>),
    Text(Vec<u8>),
    End,
    Failed(io::Error),
}

/// A reader of a file's text. The members of an archive are read one by one.
pub(super) struct DecodedText {
    events: Receiver<DecodeEvent>,
    chunk: Cursor<Vec<u8>>,
    /// The member that starts after the text read so far.
    next_member: Option<Vec<u8>>,
    has_ended: bool,
}

impl DecodedText {
    /// Starts decoding the file `name`. `window` is the base-2 logarithm of the largest window that
    /// a decoder may use.
    pub(super) fn open(
        name: &[u8],
        file: RangeReader,
        codec: Codec,
        window: u32,
    ) -> io::Result<Self> {
        let (sender, events) = sync_channel(2);
        let name = name.to_vec();
        spawn_thread("decoder".into(), move || {
            let mut decoder =
                TextDecoder { sender, codec, window, links: DecoderChannels::default() };
            let last =
                decoder.run(&name, &file).map_or_else(DecodeEvent::Failed, |()| DecodeEvent::End);
            // The reader may have been dropped.
            let _ = decoder.sender.send(last);
        })?;
        Ok(Self { events, chunk: Cursor::default(), next_member: None, has_ended: false })
    }

    /// Moves on to the next archive member after the end of the text, and returns its path.
    pub(super) fn next_member(&mut self) -> Option<Vec<u8>> {
        self.next_member.take()
    }
}

impl Read for DecodedText {
    /// Returns 0 at the end of the file, and before each archive member.
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.chunk.read(buf)?;
            if read > 0 || buf.is_empty() || self.has_ended || self.next_member.is_some() {
                return Ok(read);
            }
            match self.events.recv().map_err(|_| io::Error::other("the decoder has failed"))? {
                DecodeEvent::Member(path) => self.next_member = Some(path),
                DecodeEvent::Text(text) => self.chunk = Cursor::new(text),
                DecodeEvent::End => self.has_ended = true,
                DecodeEvent::Failed(error) => return Err(error),
            }
        }
    }
}

/// Opens the decoded text of a whole file. The members of an archive are concatenated.
///
/// # Errors
/// Fails if the file cannot be opened.
pub fn open_text(file: &InputFile) -> io::Result<Box<dyn Read>> {
    struct Concatenated(DecodedText);

    impl Read for Concatenated {
        fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
            loop {
                let read = self.0.read(buf)?;
                if read > 0 || self.0.next_member().is_none() {
                    return Ok(read);
                }
            }
        }
    }

    let (source, bytes) = InputSource::open(&file.name)?;
    let text =
        DecodedText::open(&file.name, RangeReader::new(source, bytes), file.codec, WINDOW_MAX)?;
    Ok(Box::new(Concatenated(text)))
}

/// The hard links of an archive. Their content has already gone by when they appear, so a second
/// pass reads it. A member that may be an output's metadata waits too, as a link to itself, since the
/// output's marker may follow it.
#[derive(Default)]
struct DecoderChannels {
    /// The paths of the links that have not been read, by the path of their target.
    by_target: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    is_resolving: bool,
    outputs: OutputDirs,
}

impl DecoderChannels {
    /// Returns the next target to read, and the number of its links that are input.
    fn next_target(&mut self) -> Option<(Vec<u8>, usize)> {
        self.by_target.retain(|_, links| {
            links.retain(|link| !components(link, 0).any(|it| self.outputs.is_metadata(it)));
            !links.is_empty()
        });
        self.by_target.first_key_value().map(|(target, links)| (target.clone(), links.len()))
    }
}

struct TextDecoder {
    sender: SyncSender<DecodeEvent>,
    codec: Codec,
    window: u32,
    links: DecoderChannels,
}

impl TextDecoder {
    fn run(&mut self, name: &[u8], file: &RangeReader) -> io::Result<()> {
        self.read_file(name, file)?;
        self.links.is_resolving = true;
        // Each pass reads one link of every target.
        while let Some((target, count)) = self.links.next_target() {
            self.read_file(name, file)?;
            if self.links.by_target.get(&target).is_some_and(|links| links.len() == count) {
                let target = String::from_utf8_lossy(&target).escaped();
                return Err(io::Error::other(format!("the hard link target {target} is missing")));
            }
        }
        Ok(())
    }

    fn read_file(&mut self, name: &[u8], file: &RangeReader) -> io::Result<()> {
        match decode(name, Box::new(file.clone()), self.window)? {
            Content::Text(text) => self.send_text(text, false),
            Content::Tar(mut tar) => self.read_archive(b"", 1, |visit| walk_tar(&mut tar, visit)),
            Content::Zip => self.read_archive(b"", 1, |visit| walk_zip(file.clone(), visit)),
        }
    }

    /// Reads the members that `walk` visits. `prefix` is the path of the archive within the file.
    fn read_archive(
        &mut self,
        prefix: &[u8],
        depth: usize,
        walk: impl FnOnce(OnMember<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        walk(&mut |name, member| {
            let path = [prefix, name].concat();
            self.links.outputs.add(&path, prefix.len());
            let has = |is_kind: fn(&[u8]) -> bool| components(name, 0).any(|it| is_kind(it.1));
            let result = match member {
                Member::File(content) if self.links.is_resolving => match self.take_link(&path) {
                    Some(link) => {
                        // If it is an archive, this is the first pass over its members.
                        self.links.is_resolving = false;
                        let result = self.read_member(&link, content, depth);
                        self.links.is_resolving = true;
                        result
                    }
                    None if self.has_links_inside(&path) => self.read_member(&path, content, depth),
                    None => Ok(()),
                },
                _ if self.links.is_resolving || has(is_hidden) => Ok(()),
                Member::File(_) if has(is_reserved) => {
                    self.links.by_target.entry(path.clone()).or_default().push(path.clone());
                    Ok(())
                }
                Member::File(content) => self.read_member(&path, content, depth),
                Member::Link(target) => {
                    let links = self.links.by_target.entry([prefix, target].concat());
                    links.or_default().push(path.clone());
                    Ok(())
                }
            };
            result.map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("{}: {error}", String::from_utf8_lossy(name).escaped()),
                )
            })
        })
    }

    fn take_link(&mut self, target: &[u8]) -> Option<Vec<u8>> {
        let links = self.links.by_target.get_mut(target)?;
        let link = links.pop();
        if links.is_empty() {
            self.links.by_target.remove(target);
        }
        link
    }

    fn has_links_inside(&self, archive: &[u8]) -> bool {
        let prefix = [archive, b"/"].concat();
        let next = self.links.by_target.range(prefix.clone()..).next();
        next.is_some_and(|(target, _)| target.starts_with(&prefix))
    }

    fn read_member(&mut self, path: &[u8], content: &mut dyn Read, depth: usize) -> io::Result<()> {
        match decode(path, Box::new(content), self.window)? {
            Content::Text(text) => {
                self.send(DecodeEvent::Member(path.to_vec()))?;
                self.send_text(text, true)
            }
            Content::Tar(mut tar) if depth < DEPTH_MAX => {
                self.read_archive(&[path, b"/"].concat(), depth + 1, |visit| {
                    walk_tar(&mut tar, visit)
                })
            }
            Content::Tar(_) | Content::Zip => Err(io::Error::other(
                "this nested archive is not supported\nhint: extract the outer archive first",
            )),
        }
    }

    /// Sends a text. A member loses its byte-order mark and ends with a newline, so that members
    /// can be concatenated.
    fn send_text(&self, text: Stream<'_>, is_member: bool) -> io::Result<()> {
        let mut text = self.transcode(text)?;
        let (mut is_first, mut last_byte) = (true, b'\n');
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if (&mut text).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)? == 0 {
                break;
            }
            if std::mem::take(&mut is_first) && is_member && chunk.starts_with(b"\xef\xbb\xbf") {
                chunk.drain(..3);
            }
            last_byte = chunk.last().copied().unwrap_or(last_byte);
            self.send(DecodeEvent::Text(chunk))?;
        }
        if is_member && last_byte != b'\n' {
            self.send(DecodeEvent::Text(b"\n".to_vec()))?;
        }
        Ok(())
    }

    fn transcode<'a>(&self, text: Stream<'a>) -> io::Result<Stream<'a>> {
        let encoding = self.codec.encoding();
        let mut text: Stream<'a> = Box::new(to_utf8(text, encoding));
        if encoding.is_some() || self.codec == Codec::Returns {
            let mut head = Vec::new();
            (&mut text).take(LINE_ENDING_SAMPLE_BYTES).read_to_end(&mut head)?;
            let has_cr = has_cr_line_endings(&head);
            text = Box::new(Cursor::new(head).chain(text));
            if has_cr {
                text = Box::new(CrToLf(text));
            }
        }
        Ok(text)
    }

    fn send(&self, event: DecodeEvent) -> io::Result<()> {
        self.sender.send(event).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}
