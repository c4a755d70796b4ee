//! Fuzz tests for shuffle files. A corrupt file must yield an error or the original records.
//! Reading never panics, and never allocates based on an unverified length.

use std::fs;
use std::path::Path;

use kontiki_mapreduce::shuffle::{
    Fetch, FileIdentity, LocalFetch, RunReader, ShuffleError, ShuffleWriter,
};

const IDENTITY: FileIdentity = FileIdentity { job: 1, map: 0, attempt: 2, buckets: 3 };

type Pairs = Vec<(u32, Vec<u8>, Vec<u8>)>;

/// Writes a file with two runs and several blocks, both compressed and uncompressed.
fn write(path: &Path) -> Pairs {
    let mut writer = ShuffleWriter::create(path, IDENTITY).unwrap();
    let mut pairs = Vec::new();
    for run in 0..2_u32 {
        for number in 0..300_u32 {
            let (bucket, key) = (number / 200, format!("{:06}", number * 2 + run).into_bytes());
            let noise =
                number.wrapping_mul(2_654_435_761).to_le_bytes().repeat(1 + number as usize % 9);
            writer.push(bucket, &key, &noise).unwrap();
            pairs.push((bucket, key, noise));
        }
        writer.end_run().unwrap();
    }
    writer.finish().unwrap();
    // Records are read by bucket, then by run.
    pairs.sort_by_key(|(bucket, ..)| *bucket);
    pairs
}

fn read(path: &Path) -> Result<Pairs, ShuffleError> {
    let fetch = LocalFetch::new(vec![path.to_owned()]);
    let mut pairs = Vec::new();
    for bucket in 0..IDENTITY.buckets {
        let index = fetch.bucket(0, bucket)?;
        for run in &index.runs {
            let mut reader = RunReader::new(&fetch, &index.file, bucket, *run, 0);
            while reader.advance()? {
                pairs.push((bucket, reader.key().to_vec(), reader.value().to_vec()));
            }
        }
    }
    Ok(pairs)
}

#[test]
fn edits_are_detected_or_harmless() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("good");
    let expected = write(&path);
    assert!(read(&path).unwrap() == expected);
    let good = fs::read(&path).unwrap();
    let edited = dir.path().join("edited");
    // Each five input bytes encode an edit: an offset, a value, and whether to truncate there.
    bolero::check!().with_iterations(2_000).for_each(|edits: &[u8]| {
        let mut bytes = good.clone();
        for edit in edits.as_chunks::<5>().0 {
            let offset = u32::from_le_bytes([edit[0], edit[1], edit[2], 0]) as usize % bytes.len();
            match edit[3] % 8 {
                0 => bytes.truncate(offset.max(1)),
                1 => bytes.insert(offset, edit[4]),
                2 => bytes[offset..].fill(0),
                3 => bytes.rotate_left(offset % 64),
                _ => bytes[offset] ^= edit[4],
            }
        }
        fs::write(&edited, &bytes).unwrap();
        match read(&edited) {
            Ok(actual) => assert!(actual == expected, "a wrong pair was read"),
            Err(error) => assert_eq!(error.map(), 0),
        }
    });
}

#[test]
fn rejects_arbitrary_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("bytes");
    bolero::check!().with_iterations(2_000).for_each(|bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        assert!(read(&path).is_err());
    });
}
