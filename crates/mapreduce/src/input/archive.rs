//! Traversal of tar and zip archives.

use std::io::{self, BufReader, Read, Seek, SeekFrom};

use tar::EntryType;
use zip::ZipArchive;
use zip::result::ZipError;

use super::format::office_document_error;
use super::source::RangeReader;

/// A member of an archive.
pub(super) enum Member<'a> {
    /// A regular file, with its content.
    File(&'a mut dyn Read),
    /// A hard link to the earlier member with this name.
    Link(&'a [u8]),
}

/// A callback that receives each member with its name.
pub(super) type OnMember<'a> = &'a mut dyn FnMut(&[u8], Member<'_>) -> io::Result<()>;

fn unsupported(what: &str, tool: &str) -> io::Error {
    let message = format!("{what} are not supported\nhint: extract the archive with `{tool}`");
    io::Error::new(io::ErrorKind::Unsupported, message)
}

/// Visits the files and hard links of a tar archive.
pub(super) fn walk_tar(stream: &mut dyn Read, on_member: OnMember<'_>) -> io::Result<()> {
    let mut archive = tar::Archive::new(stream);
    // Read past the end marker, to reach concatenated archives and the compressor's checksum.
    archive.set_ignore_zeros(true);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let name = entry.path_bytes().into_owned();
        match entry.header().entry_type() {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                // The `tar` crate would return such a file's sparse map as content.
                let mut keys = entry.pax_extensions()?.into_iter().flatten().flatten();
                if keys.any(|record| record.key_bytes().starts_with(b"GNU.sparse.")) {
                    return Err(unsupported("sparse files in pax format", "tar -x"));
                }
                on_member(&name, Member::File(&mut entry))?;
            }
            EntryType::Link => {
                on_member(&name, Member::Link(&entry.link_name_bytes().unwrap_or_default()))?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Visits the files of a zip archive.
pub(super) fn walk_zip(mut file: RangeReader, on_member: OnMember<'_>) -> io::Result<()> {
    let declared = declared_members(&mut file)?;
    let mut archive = ZipArchive::new(BufReader::new(file)).map_err(zip_error)?;
    if declared.is_some_and(|count| count != archive.len()) {
        // The `zip` crate keeps only one member of each name.
        return Err(unsupported("zip archives with duplicate names", "unzip"));
    }
    if archive.index_for_name("[Content_Types].xml").is_some() {
        return Err(office_document_error());
    }
    for index in 0..archive.len() {
        let mut member = archive.by_index(index).map_err(zip_error)?;
        if member.is_file() {
            let name = member.name_raw().to_vec();
            on_member(&name, Member::File(&mut member))?;
        }
    }
    Ok(())
}

/// Returns the member count in a zip archive's end record, unless it overflows that field.
fn declared_members(file: &mut RangeReader) -> io::Result<Option<usize>> {
    // The 22-byte record may be followed by a comment of up to 64 KiB.
    let length = file.seek(SeekFrom::End(0))?;
    file.seek(SeekFrom::Start(length.saturating_sub(22 + 0xffff)))?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail)?;
    file.rewind()?;
    let record = memchr::memmem::rfind(&tail, b"PK\x05\x06");
    let count = record.and_then(|at| tail.get(at + 10..)?.first_chunk().copied());
    Ok(count.map(u16::from_le_bytes).filter(|count| *count != u16::MAX).map(usize::from))
}

fn zip_error(error: ZipError) -> io::Error {
    match error {
        ZipError::UnsupportedArchive(_) | ZipError::CompressionMethodNotSupported(_) => {
            unsupported("encryption and compression methods other than deflate", "unzip")
        }
        error => io::Error::other(format!("the zip archive is damaged or cut: {error}")),
    }
}
