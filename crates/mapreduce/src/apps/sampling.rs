//! The sample of the input from which `sort` derives its partition boundaries.
//!
//! Sampling points are spread evenly over the stored bytes of all files. Each sampled line is
//! weighted by the amount of text that it represents.

use std::io;

use kontiki_objects::parallel::try_map;

use crate::error::TaskError;
use crate::input::{BatchReader, Codec, InputFile, InputFiles, InputSource, detect_codec, plan};
use crate::storage::store::sample_lines;

/// The maximum number of lines in a sample.
pub const SAMPLES_MAX: usize = 10_000;

/// The number of sampling points. Ordered input needs several for each range.
const POINTS_PER_RANGE: u64 = 8;
const POINTS_MIN: u64 = 256;
const POINTS_MAX: u64 = 2500;

/// The number of bytes read at each point.
const POINT_BYTES: u64 = 8 << 10;

/// The most compressed files that are sampled. They are not seekable, so each is read in full.
const DECODED_FILES_MAX: usize = 64;

/// The length to which sampled lines are truncated. A prefix is enough for a boundary.
const BOUNDARY_BYTES_MAX: usize = 1024;

/// A read that contributes to the sample.
#[derive(Clone, Copy)]
struct SampleProbe<'a> {
    file: &'a InputFile,
    /// The position to read, or `None` for the whole file.
    offset: Option<u64>,
    points: usize,
}

/// Computes partition boundaries for `reduces` ranges by sampling lines at evenly spaced input
/// positions. The result is deterministic.
///
/// # Errors
/// Fails if the input cannot be read.
pub fn sample(files: &[InputFile], reduces: u32) -> Result<Vec<Vec<u8>>, TaskError> {
    if reduces <= 1 {
        return Ok(Vec::new());
    }
    let points = (POINTS_PER_RANGE * u64::from(reduces)).clamp(POINTS_MIN, POINTS_MAX);
    let probes = plan_probes(files, points)?;
    let read = |probe: &SampleProbe<'_>| probe.read(SAMPLES_MAX / points as usize);
    let mut weighted: Vec<(Vec<u8>, f64)> = Vec::new();
    for (probe, result) in probes.iter().zip(try_map(&probes, read)) {
        let (lines, compression_ratio) = result?;
        let weight = probe.points as f64 * compression_ratio / lines.len() as f64;
        weighted.extend(lines.into_iter().map(|line| (line, weight)));
    }
    weighted.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    let range_weight = weighted.iter().map(|(_, weight)| weight).sum::<f64>() / f64::from(reduces);
    let (mut boundaries, mut before, mut last_range) = (Vec::new(), 0.0, 0);
    for (line, weight) in weighted {
        let range = ((before / range_weight) as u32).min(reduces - 1);
        boundaries.extend((range > last_range).then_some(line));
        (before, last_range) = (before + weight, range);
    }
    boundaries.dedup();
    Ok(boundaries)
}

fn plan_probes(files: &[InputFile], points: u64) -> Result<Vec<SampleProbe<'_>>, TaskError> {
    let step = files.iter().map(|file| file.bytes).sum::<u64>().div_ceil(points).max(1);
    // A varying position within each step keeps the points from meeting the same part of equal files.
    let mut random = kontiki_types::SplitMix64::new(0);
    let mut positions = (0..points).map(|point| point * step + random.number() % step).peekable();
    let (mut hits, mut start) = (Vec::new(), 0);
    for file in files {
        let inside = std::iter::from_fn(|| positions.next_if(|it| *it < start + file.bytes));
        let offsets: Vec<u64> = inside.map(|position| position - start).collect();
        hits.extend((!offsets.is_empty()).then_some((file, offsets)));
        start += file.bytes;
    }
    let (mut probes, mut compressed) = (Vec::new(), Vec::new());
    for ((file, offsets), codec) in hits.iter().zip(try_map(&hits, |(file, _)| detect_codec(file)))
    {
        let whole = SampleProbe { file, offset: None, points: offsets.len() };
        let codec = codec.map_err(|source| whole.error(source))?;
        if file.keys.is_some() || file.bytes <= 4 * POINT_BYTES * offsets.len() as u64 {
            probes.push(whole);
        } else if codec == Codec::Plain {
            probes.extend(offsets.iter().map(|offset| SampleProbe {
                file,
                offset: Some(*offset),
                points: 1,
            }));
        } else {
            compressed.push(whole);
        }
    }
    for neighbours in compressed.chunks(compressed.len().div_ceil(DECODED_FILES_MAX).max(1)) {
        let points = neighbours.iter().map(|it| it.points).sum();
        probes.extend(
            neighbours.iter().max_by_key(|it| it.points).map(|it| SampleProbe { points, ..*it }),
        );
    }
    Ok(probes)
}

fn truncated(line: &[u8]) -> Vec<u8> {
    line.get(..BOUNDARY_BYTES_MAX).unwrap_or(line).to_vec()
}

impl SampleProbe<'_> {
    fn error(&self, source: io::Error) -> TaskError {
        TaskError::Input { path: String::from_utf8_lossy(&self.file.name).into_owned(), source }
    }

    /// Returns up to `per_point` lines for each point, and the file's compression ratio.
    fn read(&self, per_point: usize) -> Result<(Vec<Vec<u8>>, f64), TaskError> {
        let lines = match (&self.file.keys, self.offset) {
            (Some(keys), _) => sample_lines(&self.file.name, keys, self.points as u64, per_point)
                .map(|lines| lines.iter().map(|line| truncated(line)).collect()),
            (None, Some(offset)) => self.read_at(offset, per_point),
            (None, None) => return self.read_all(self.points * per_point),
        };
        Ok((lines.map_err(|source| self.error(source))?, 1.0))
    }

    fn read_at(&self, offset: u64, lines_max: usize) -> io::Result<Vec<Vec<u8>>> {
        let (input, _) = InputSource::open_with_chunk_size(&self.file.name, POINT_BYTES)?;
        let mut buffer = vec![0; POINT_BYTES as usize];
        let read = input.read_at(&mut buffer, offset)?;
        buffer.truncate(read);
        // The first line lacks its start. The last one may lack its end, which does no harm.
        let lines = buffer.trim_ascii_end().split(|byte| *byte == b'\n').skip(1);
        Ok(lines.take(lines_max).map(truncated).collect())
    }

    /// Keeps every nth line, and doubles n whenever there are too many.
    fn read_all(&self, lines_max: usize) -> Result<(Vec<Vec<u8>>, f64), TaskError> {
        let (mut lines, mut stride, mut count, mut bytes) = (Vec::new(), 1_u64, 0_u64, 0);
        for part in
            plan(std::slice::from_ref(self.file), u64::MAX / 2).iter().flat_map(|task| &task.parts)
        {
            let mut reader = BatchReader::open_in(&InputFiles::for_heads(), part, 0, 1 << 24)?;
            // An error ends the sample. The file's task reports it, unless its limits are higher.
            while let Ok(Some(batch)) = reader.next_batch() {
                bytes += batch.bytes.len();
                for record in batch.raw_records() {
                    lines.extend((count & (stride - 1) == 0).then(|| truncated(record.bytes)));
                    count += 1;
                    if lines.len() > lines_max {
                        (lines, stride) = (lines.into_iter().step_by(2).collect(), 2 * stride);
                    }
                }
            }
        }
        Ok((lines, bytes as f64 / self.file.bytes as f64))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use kontiki_objects::ObjectUrl;

    #[test]
    fn ranges_of_an_ordered_log_are_even() {
        let lines: Vec<String> =
            (0..60_000).map(|number| format!("{number:06} {:150}\n", "")).collect();
        // The number of objects, and how many of them are compressed.
        for (count, compressed) in [(1, 0), (1, 1), (1000, 0), (100, 100), (2, 1)] {
            let prefix = format!("memory:///sampling/{count}-{compressed}/");
            for (number, lines) in lines.chunks(lines.len() / count).enumerate() {
                let mut bytes = lines.concat().into_bytes();
                if number < compressed {
                    let mut gzip =
                        flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
                    gzip.write_all(&bytes).unwrap();
                    bytes = gzip.finish().unwrap();
                }
                ObjectUrl::parse(format!("{prefix}{number:04}").as_bytes())
                    .unwrap()
                    .write(bytes)
                    .unwrap();
            }
            let boundaries = sample(&crate::input::list(&[&prefix]).unwrap(), 10).unwrap();
            let mut sizes = [0; 10];
            for line in &lines {
                sizes[boundaries.partition_point(|it| it.as_slice() <= line.as_bytes())] += 1;
            }
            assert!(sizes.iter().all(|size| (4500..7500).contains(size)), "{prefix}: {sizes:?}");
        }
    }
}
