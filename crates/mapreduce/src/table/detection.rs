//! Detection of a table's layout from the text at its start.

use memchr::{memmem, memrchr2};

use super::cells::evidence::ColumnEvidence;
use super::cells::number::parse_number;
use super::conventions::with_evidence;
use super::header::{Header, Sample, locate_columns};
use super::layout::{Cells, Layout, RowShape};
use super::location::{count_lines, line_end};
use super::options::{Comments, DecimalMark, Escape, Format, ReadOptions};
use super::origin::Origin;
use super::parser::Projection;
use super::quotes::QuoteTracker;
use super::schema::Schema;
use super::{NOT_UTF8, find_non_text};

/// The amount of text from which a layout is detected.
pub(super) const HEAD_BYTES: usize = 128 * 1024;

/// The detected separators, in order of preference. The last one is Hive's.
const SEPARATORS: [u8; 5] = [b',', b';', b'\t', b'|', 1];

/// The hint for a job's output whose first row could be a header.
pub(super) const OUTPUT_HEADER_HINT: &str =
    "hint: pass --header-line 1 if each file of this output starts with a header";

/// Detects the layout of a table that starts with `head`, as far as `origin` leaves it open.
///
/// # Errors
/// Returns a human-readable message if detection fails.
pub(super) fn detect(
    head: &[u8],
    origin: &Origin,
    projection: &Projection,
) -> Result<Layout, String> {
    let head = whole_lines(head, HEAD_BYTES);
    let options = &projection.options;
    let layout = match origin {
        Origin::Table(schema) => return from_schema(schema, head, projection),
        Origin::Words(columns) if options.delimiter.is_none_or(|byte| byte == b' ') => {
            let columns: Vec<String> = columns.iter().map(ToString::to_string).collect();
            let mut cells = known_cells(b' ', &columns, projection)?;
            if options.basic.has_no_header {
                cells.names.clear();
            }
            Layout::new(RowShape::Cells(cells), 0)
        }
        Origin::Words(_) | Origin::Lines => detect_output(head, projection)?,
        Origin::Foreign { .. } => detect_shape(head, origin, projection)?,
    };
    Ok(with_evidence(layout, head, projection))
}

fn known_cells(
    separator: u8,
    columns: &[String],
    projection: &Projection,
) -> Result<Cells, String> {
    let (places, names) = locate_columns(projection.selected(), columns)?;
    let width = columns.len();
    Ok(Cells { separator, width, places, names, is_job_output: true, ..Cells::default() })
}

/// Returns the layout of an aggregation's output. Its rows may come from tables with different
/// conventions, so one row is no evidence for another, and only the recorded conventions count.
fn from_schema(schema: &Schema, head: &[u8], projection: &Projection) -> Result<Layout, String> {
    let cells = known_cells(b',', &schema.columns, projection)?;
    let places = cells.places.clone();
    let mut layout = with_evidence(Layout::new(RowShape::Cells(cells), 0), head, projection);
    for (evidence, place) in layout.evidence.iter_mut().zip(places) {
        let recorded = schema.conventions_of(place);
        let value_type = recorded.value_type.or(evidence.value_type);
        *evidence = ColumnEvidence { value_type, is_numeric: evidence.is_numeric, ..recorded };
    }
    Ok(layout)
}

/// Detects the layout of lines that a job wrote. They have a header only if the user names a
/// column or the header's line.
fn detect_output(head: &[u8], projection: &Projection) -> Result<Layout, String> {
    let options = &projection.options;
    if options.header_line.is_some() {
        return detect_shape(head, &Origin::Lines, projection);
    }
    if projection.columns.iter().any(|column| column.trim().parse::<usize>().is_err()) {
        return detect_shape(head, &Origin::Lines, projection).map_err(|message| {
            format!("{message}\nhint: if this output has no header, select its columns by number")
        });
    }
    let mut bare = projection.clone();
    bare.options.basic.has_no_header = true;
    if options.comments == Comments::Detect {
        bare.options.comments = Comments::None;
    }
    let mut layout = detect_shape(head, &Origin::Lines, &bare)
        .map_err(|message| format!("{message}\n{OUTPUT_HEADER_HINT}"))?;
    if let RowShape::Cells(cells) = &mut layout.shape {
        cells.is_bare = true;
        if !options.basic.has_no_header
            && sample(head, 1, cells.separator, options).starts_with_header()
        {
            return Err(format!(
                "line 1 may be a header\n{OUTPUT_HEADER_HINT}, or else --no-header"
            ));
        }
    }
    Ok(layout)
}

/// Returns the whole lines among the first `bytes` bytes, or everything if there are none.
fn whole_lines(text: &[u8], bytes: usize) -> &[u8] {
    let end = text.get(..bytes).and_then(|start| memrchr2(b'\n', b'\r', start));
    end.and_then(|end| text.get(..=end)).unwrap_or(text)
}

fn detect_shape(head: &[u8], origin: &Origin, projection: &Projection) -> Result<Layout, String> {
    let options = &projection.options;
    let mut text = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head);
    let offset_of = |text: &[u8]| head.len() - text.len();
    let first = text.trim_ascii_start();
    if first.is_empty() {
        return Ok(Layout::new(RowShape::Empty, 0));
    }
    let may_be_json = options.basic.format.is_none() && options.delimiter.is_none();
    if options.basic.format == Some(Format::Jsonl) || may_be_json && is_json(first) {
        if first.starts_with(b"[") {
            return Err("expected one JSON object per line, found a JSON array\nhint: \
                        `jq -c '.[]'` converts it"
                .into());
        }
        return Ok(Layout::new(RowShape::Json, offset_of(text) as u64));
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
    // Without a header, `1,5` alone is one number to a user who asks for decimal commas.
    let is_number =
        |line: &[u8]| line.trim_ascii().is_empty() || parse_number(line.trim_ascii()).is_ok();
    if options.basic.decimal == Some(DecimalMark::Comma)
        && text.split(|byte| *byte == b'\n').all(is_number)
    {
        separator.get_or_insert(b';');
    }
    let separators = separator.as_ref().map_or(&SEPARATORS[..], std::slice::from_ref);
    let sample = |separator: &u8| sample(text, line, *separator, options);
    let samples: Vec<Sample<'_>> = separators.iter().map(sample).collect();
    let header = choose_header(&samples, origin, projection);
    // The parser checks the rows below the header, and may set them aside.
    let checked = header.as_ref().map_or(head.len(), |(_, end)| start + end);
    if find_non_text(head).is_some_and(|offset| offset < checked) {
        return Err(NOT_UTF8.to_owned());
    }
    let (mut cells, end) = header?;
    cells.has_literal_backslashes = options.escape.is_none()
        && !options.basic.has_no_quotes
        && cells.escape == Escape::Doubled
        && text.contains(&b'"')
        && memmem::find(text, b"\\\\").is_some();
    Ok(Layout::new(RowShape::Cells(cells), (start + end) as u64))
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

fn choose_header(
    samples: &[Sample<'_>],
    origin: &Origin,
    projection: &Projection,
) -> Result<Header, String> {
    let columns = projection.selected();
    let find = |sample: &Sample<'_>| sample.find_header(columns.unwrap_or_default());
    // Prefer the separator that yields the most cells, and the first one on a tie.
    let is_tsv = *origin == Origin::Foreign { is_tsv: true };
    let headers = samples.iter().rev().filter_map(|sample| find(sample).ok().flatten());
    if let Some(header) =
        headers.max_by_key(|(cells, _)| (cells.width, is_tsv && cells.separator == b'\t'))
    {
        return Ok(header);
    }
    let likely = choose_separator(samples, origin, projection)?;
    find(likely)?;
    likely.first_header(columns)
}

/// Chooses the separator of a table in which no column name has identified it.
fn choose_separator<'s, 'a>(
    samples: &'s [Sample<'a>],
    origin: &Origin,
    projection: &Projection,
) -> Result<&'s Sample<'a>, String> {
    let options = &projection.options.basic;
    let best = samples.iter().rev().max_by_key(|sample| sample.score());
    let best = best.ok_or("the table has no rows")?;
    let (rows, _) = best.score();
    let tabs = samples.iter().find(|sample| sample.separator == b'\t');
    if rows == 0 {
        return Ok(tabs.filter(|_| *origin == Origin::Foreign { is_tsv: true }).unwrap_or(best));
    }
    let is_rival = |sample: &&Sample<'_>| sample.score().0 == rows || sample.may_join_rows();
    let mut rivals: Vec<_> = samples.iter().filter(is_rival).collect();
    if let Some(tabs) = tabs {
        let fits = 2 * tabs.score().0 > rows;
        match origin {
            // Hadoop Streaming appends a tab to each line that has none.
            Origin::Lines if rivals.len() > 1 && tabs.is_only_trailing() => {
                rivals.retain(|sample| sample.separator != b'\t');
            }
            Origin::Foreign { is_tsv: true } | Origin::Lines if fits => return Ok(tabs),
            // The file may have a single column.
            Origin::Foreign { is_tsv: true } => rivals.push(tabs),
            _ => {}
        }
    }
    if !options.has_no_header {
        return Ok(best);
    }
    if rivals.iter().any(|sample| !sample.cuts_quoted_cell()) {
        rivals.retain(|sample| !sample.cuts_quoted_cell());
    }
    if rivals.len() > 1 && options.decimal == Some(DecimalMark::Comma) {
        rivals.retain(|sample| sample.separator != b',');
    }
    match rivals[..] {
        [only] => Ok(only),
        [first, second, ..] if projection.reads_cells() => Err(format!(
            "both `{}` and `{}` could be the delimiter\nhint: pass --delimiter",
            first.separator.escape_ascii(),
            second.separator.escape_ascii()
        )),
        _ => Ok(best),
    }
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
