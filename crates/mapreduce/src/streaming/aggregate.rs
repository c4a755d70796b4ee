//! Hadoop's `aggregate` reducer. Each key names its aggregation function, as in
//! `LongValueSum:words`.

use std::collections::BTreeMap;

use super::settings::Settings;
use crate::api::Output;
use crate::error::TaskError;
use crate::task::merge::Merge;

/// The accumulator of one key.
enum Aggregate {
    Longs(i64),
    Doubles(f64),
    /// The maximum or minimum.
    Extreme {
        by_number: bool,
        is_min: bool,
        value: Option<Vec<u8>>,
    },
    /// The number of occurrences of each distinct value.
    Counts {
        is_histogram: bool,
        counts: BTreeMap<Vec<u8>, u64>,
    },
}

impl Aggregate {
    fn from_name(function: &[u8]) -> Option<Self> {
        let extreme = |by_number, is_min| Self::Extreme { by_number, is_min, value: None };
        let counts = |is_histogram| Self::Counts { is_histogram, counts: BTreeMap::new() };
        Some(match function {
            b"LongValueSum" => Self::Longs(0),
            b"DoubleValueSum" => Self::Doubles(0.0),
            b"LongValueMax" => extreme(true, false),
            b"LongValueMin" => extreme(true, true),
            b"StringValueMax" => extreme(false, false),
            b"StringValueMin" => extreme(false, true),
            b"UniqValueCount" => counts(false),
            b"ValueHistogram" => counts(true),
            _ => return None,
        })
    }

    fn add(&mut self, value: &[u8]) -> Result<(), TaskError> {
        match self {
            Self::Longs(sum) => *sum = sum.wrapping_add(parse_number(value)?),
            Self::Doubles(sum) => *sum += parse_number::<f64>(value)?,
            Self::Extreme { by_number, is_min, value: extreme } => {
                let order = match extreme {
                    None => None,
                    Some(extreme) if *by_number => {
                        Some(parse_number::<i64>(value)?.cmp(&parse_number(extreme)?))
                    }
                    Some(extreme) => Some(value.cmp(extreme)),
                };
                if order.is_none_or(|order| if *is_min { order.is_lt() } else { order.is_gt() }) {
                    *extreme = Some(value.to_vec());
                }
            }
            Self::Counts { is_histogram, counts } => {
                // A histogram value may carry its own count after a tab.
                let tab = value.iter().rposition(|byte| *byte == b'\t').filter(|_| *is_histogram);
                let (value, occurrences) = match tab {
                    Some(tab) => {
                        (value.get(..tab), parse_number(value.get(tab + 1..).unwrap_or(b""))?)
                    }
                    None => (Some(value), 1),
                };
                *counts.entry(value.unwrap_or_default().to_vec()).or_default() += occurrences;
            }
        }
        Ok(())
    }

    fn into_text(self) -> Vec<u8> {
        match self {
            Self::Longs(sum) => sum.to_string().into_bytes(),
            // The debug format keeps the trailing `.0`, as Java does.
            Self::Doubles(sum) => format!("{sum:?}").into_bytes(),
            Self::Extreme { value, .. } => value.unwrap_or_default(),
            Self::Counts { is_histogram: false, counts } => counts.len().to_string().into_bytes(),
            Self::Counts { counts, .. } => {
                format_histogram(counts.into_values().collect()).into_bytes()
            }
        }
    }
}

/// Formats a histogram: the number of distinct values, then the minimum, median, maximum, mean and
/// standard deviation of their counts.
fn format_histogram(mut occurrences: Vec<u64>) -> String {
    occurrences.sort_unstable();
    let count = occurrences.len() as f64;
    let mean = occurrences.iter().sum::<u64>() as f64 / count;
    let squares: f64 =
        occurrences.iter().map(|occurrences| (*occurrences as f64 - mean).powi(2)).sum();
    let nth = |index: usize| occurrences.get(index).copied().unwrap_or_default();
    let (median, last) = (nth(occurrences.len() / 2), nth(occurrences.len().saturating_sub(1)));
    let deviation = (squares / count).sqrt();
    format!("{}\t{}\t{median}\t{last}\t{mean:?}\t{deviation:?}", occurrences.len(), nth(0))
}

fn parse_number<T: std::str::FromStr>(text: &[u8]) -> Result<T, TaskError> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| {
        TaskError::user(format!("`{}` is not a valid number", String::from_utf8_lossy(text)))
    })
}

/// Writes one line per key, and returns the number of keys.
pub(super) fn reduce(
    rules: &Settings,
    separator: &[u8],
    merge: &mut Merge<'_>,
    output: &mut Output<'_>,
) -> Result<u64, TaskError> {
    let mut keys = 0;
    let mut accumulator: Option<(Vec<u8>, Aggregate)> = None;
    let mut write = |(key, aggregate): (Vec<u8>, Aggregate)| {
        let name = key.iter().position(|byte| *byte == b':').map_or(0, |colon| colon + 1);
        output.write(key.get(name..).unwrap_or_default())?;
        output.write(b"\t")?;
        output.line(&aggregate.into_text())
    };
    while let Some((key, value)) = merge.current() {
        let key = rules.decode_key(key);
        if accumulator.as_ref().is_none_or(|(last, _)| last != key) {
            accumulator.take().map_or(Ok(()), &mut write)?;
            let function = key.split(|byte| *byte == b':').next().unwrap_or_default();
            let aggregate = Aggregate::from_name(function).ok_or_else(|| {
                let key = String::from_utf8_lossy(key);
                TaskError::user(format!(
                    "the reducer `aggregate` has no function for the key `{key}`: use LongValueSum:{key} for a sum"
                ))
            })?;
            keys += 1;
            accumulator = Some((key.to_vec(), aggregate));
        }
        if let Some((_, aggregate)) = &mut accumulator {
            aggregate.add(value.strip_prefix(separator).unwrap_or(value))?;
        }
        merge.advance()?;
    }
    accumulator.map_or(Ok(()), write)?;
    Ok(keys)
}
