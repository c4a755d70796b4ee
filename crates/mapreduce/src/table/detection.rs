//! Detection of a table's layout from the text at its start.

use memchr::{memmem, memrchr2};

use super::NOT_UTF8;
use super::cells::evidence::ColumnEvidence;
use super::header::{Header, Sample, locate_columns};
use super::layout::{Cells, Layout, Shape};
use super::location::{TablePart, count_lines, line_end};
use super::options::{Escape, Format, ReadOptions};
use super::parser::{PartParser, Projection};
use super::quotes::QuoteTracker;
use super::schema::Schema;

/// The amount of text from which a layout is detected.
pub(super) const HEAD_BYTES: usize = 128 * 1024;

/// The detected separators, in order of preference. The last one is Hive's.
const SEPARATORS: [u8; 5] = [b',', b';', b'\t', b'|', 1];

/// Detects the layout of a table that starts with `head`.
///
/// # Errors
/// Returns a human-readable message if detection fails.
pub(super) fn detect(head: &[u8], projection: &Projection) -> Result<Layout, String> {
    let head = whole_lines(head, HEAD_BYTES);
    let layout = detect_shape(head, projection)?;
    Ok(with_evidence(layout, head, projection))
}

/// Returns the layout of an aggregation's output file that starts with `head`.
///
/// # Errors
/// Returns a human-readable message if a column is missing.
pub(super) fn from_schema(
    schema: &Schema,
    head: &[u8],
    projection: &Projection,
) -> Result<Layout, String> {
    let (places, names) = locate_columns(projection.selected(), &schema.columns)?;
    let (separator, width) = (b',', schema.columns.len());
    let cells = Cells { separator, width, places, names, is_job_output: true, ..Cells::default() };
    Ok(with_evidence(
        Layout::new(Shape::Cells(cells), 0),
        whole_lines(head, HEAD_BYTES),
        projection,
    ))
}

/// Returns the whole lines among the first `bytes` bytes, or everything if there are none.
fn whole_lines(text: &[u8], bytes: usize) -> &[u8] {
    let end = text.get(..bytes).and_then(|start| memrchr2(b'\n', b'\r', start));
    end.and_then(|end| text.get(..=end)).unwrap_or(text)
}

fn with_evidence(layout: Layout, head: &[u8], projection: &Projection) -> Layout {
    if projection.typed.is_empty() {
        return layout;
    }
    let mut evidence = vec![ColumnEvidence::default(); projection.columns.len()];
    let mut parser = PartParser::lenient(TablePart::default(), layout.clone(), projection);
    // Bad rows are reported when the job reads them.
    let _ = parser.feed(head, |row| {
        for &(column, is_compared) in &projection.typed {
            if let Some(evidence) = evidence.get_mut(column) {
                evidence.add(row.field(column)?, is_compared, &projection.options);
            }
        }
        Ok(())
    });
    Layout { evidence, ..layout }
}

fn detect_shape(head: &[u8], projection: &Projection) -> Result<Layout, String> {
    let options = &projection.options;
    let mut text = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head);
    let offset_of = |text: &[u8]| head.len() - text.len();
    let first = text.trim_ascii_start();
    if first.is_empty() {
        return Ok(Layout::new(Shape::Empty, 0));
    }
    let may_be_json = options.basic.format.is_none() && options.delimiter.is_none();
    if options.basic.format == Some(Format::Jsonl) || may_be_json && is_json(first) {
        if first.starts_with(b"[") {
            return Err("expected one JSON object per line, found a JSON array\nhint: \
                        `jq -c '.[]'` converts it"
                .into());
        }
        return Ok(Layout::new(Shape::Json, offset_of(text) as u64));
    }
    let mut separator = options.delimiter;
    let directive = parse_sep_directive(first);
    separator = separator.or(directive);
    separator = separator.or((options.basic.format == Some(Format::Tsv)).then_some(b'\t'));
    if let Some(line) = options.header_line {
        text = (1..line).try_fold(text, |text, _| skip_line(text)).unwrap_or_default();
    } else if directive.is_some() {
        text = skip_line(first).unwrap_or_default();
    }
    let start = offset_of(text);
    let line = 1 + count_lines(head.get(..start).unwrap_or_default());
    let separators = separator.as_ref().map_or(&SEPARATORS[..], std::slice::from_ref);
    let sample = |separator: &u8| sample(text, line, *separator, options);
    let samples: Vec<Sample<'_>> = separators.iter().map(sample).collect();
    let (mut cells, end) = choose_header(&samples, projection.selected()).map_err(|message| {
        if std::str::from_utf8(head).is_err() { NOT_UTF8.to_owned() } else { message }
    })?;
    cells.has_literal_backslashes = options.escape.is_none()
        && !options.basic.has_no_quotes
        && cells.escape == Escape::Doubled
        && text.contains(&b'"')
        && memmem::find(text, b"\\\\").is_some();
    Ok(Layout::new(Shape::Cells(cells), (start + end) as u64))
}

/// Samples `text` with backslash escapes if those resolve errors, and otherwise as standard CSV.
fn sample<'a>(text: &[u8], line: u64, separator: u8, options: &'a ReadOptions) -> Sample<'a> {
    let parse = |escape| Sample::parse(text, line, separator, escape, options);
    if options.escape.is_some()
        || options.basic.has_no_quotes
        || memmem::find(text, b"\\\"").is_none()
    {
        return parse(options.escape.unwrap_or_default());
    }
    let errors = |escape| {
        let mut quotes = QuoteTracker::new(Some(separator), escape);
        quotes.scan(text);
        let has_quote_error = quotes.error_offset().is_some() || quotes.is_inside();
        (has_quote_error, parse(escape).irregular_rows())
    };
    let has_backslashes = errors(Escape::Backslash) < errors(Escape::Doubled);
    parse(if has_backslashes { Escape::Backslash } else { Escape::Doubled })
}

fn choose_header(samples: &[Sample<'_>], columns: Option<&[String]>) -> Result<Header, String> {
    let find = |sample: &Sample<'_>| sample.find_header(columns.unwrap_or_default());
    // Prefer the separator that yields the most cells, and the first one on a tie.
    let headers = samples.iter().rev().filter_map(|sample| find(sample).ok().flatten());
    if let Some(header) = headers.max_by_key(|(cells, _)| cells.width) {
        return Ok(header);
    }
    let likely = samples.iter().rev().max_by_key(|sample| sample.score());
    let likely = likely.ok_or("the table has no rows")?;
    find(likely)?;
    likely.first_header(columns)
}

fn skip_line(text: &[u8]) -> Option<&[u8]> {
    text.get(line_end(text).1..).filter(|_| !text.is_empty())
}

/// Parses Excel's `sep=;` line.
fn parse_sep_directive(text: &[u8]) -> Option<u8> {
    let (name, rest) = text.strip_prefix(b"\"").unwrap_or(text).split_first_chunk::<4>()?;
    let separator = rest.first().filter(|byte| !matches!(byte, b'\n' | b'\r'));
    separator.copied().filter(|_| name.eq_ignore_ascii_case(b"sep="))
}

/// Returns whether one of the first lines looks like JSON. A few unrelated lines may precede it.
fn is_json(first: &[u8]) -> bool {
    let starts_like_json = |line: &[u8]| {
        let mut visible = line.iter().filter(|byte| !byte.is_ascii_whitespace());
        match visible.next() {
            Some(b'{') => matches!(visible.next(), Some(b'"' | b'}') | None),
            Some(b'[') => matches!(visible.next(), Some(b'{') | None),
            _ => false,
        }
    };
    first.split(|byte| matches!(byte, b'\n' | b'\r')).take(3).any(starts_like_json)
}
