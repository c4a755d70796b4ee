//! Aggregations over tabular data, such as `sum --by city --of amount`.

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use kontiki_mapreduce::input::{InputFile, MapTask};
use kontiki_mapreduce::job::spec::Application;
use kontiki_mapreduce::table::{
    DecimalMark, Format, Function, Query, QueryJob, RowLines, TableOptions,
};

use super::{App, RunArgs};

/// A tabular file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FormatArg {
    /// Delimited by comma, semicolon, tab or `|`, detected automatically.
    Csv,
    /// Tab-delimited.
    Tsv,
    /// One JSON object per line.
    Jsonl,
}

/// The decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum MarkArg {
    /// 1,234.5
    Point,
    /// 1.234,5
    Comma,
}

/// Aggregation and parsing options for tabular input.
#[derive(Args, Debug)]
#[command(next_help_heading = "Tables")]
pub(super) struct TableArgs {
    /// Comma-separated columns to group by, given by name or by 1-based position.
    #[arg(long, value_name = "COLUMN,...", value_delimiter = ',')]
    by: Vec<String>,
    /// The column to aggregate.
    #[arg(long, value_name = "COLUMN")]
    of: Option<String>,
    /// Pass these columns to the mapper, separated by tabs.
    #[arg(long, value_name = "COLUMN,...", value_delimiter = ',', requires = "mapper")]
    columns: Vec<String>,
    /// Pass each row to the mapper as a JSON object.
    #[arg(long, requires = "mapper", conflicts_with = "columns")]
    json_rows: bool,
    /// Input format [default: auto-detected].
    #[arg(long, value_enum)]
    format: Option<FormatArg>,
    /// The first row contains data, not a header. Refer to columns by position.
    #[arg(long)]
    no_header: bool,
    /// Decimal separator of all numbers [default: auto-detected].
    #[arg(long, value_enum)]
    decimal: Option<MarkArg>,
    /// Treat quotes as literal characters.
    #[arg(long)]
    no_quotes: bool,
    /// Pad short rows with empty cells.
    #[arg(long)]
    fill_rows: bool,
    /// Treat rows that start with `Total` or a similar word as ordinary data.
    #[arg(long)]
    keep_totals: bool,
}

impl App {
    /// Returns the aggregate function, if this is a table job.
    pub(super) fn function(self) -> Option<Function> {
        Some(match self {
            App::Sum => Function::Sum,
            App::Count => Function::Count,
            App::Avg => Function::Average,
            App::Min => Function::Minimum,
            App::Max => Function::Maximum,
            App::Wc | App::Indexer | App::Grep | App::Sort | App::Top => return None,
        })
    }
}

impl TableArgs {
    fn hints(&self) -> TableOptions {
        let format = self.format.map(|format| match format {
            FormatArg::Csv => Format::Csv,
            FormatArg::Tsv => Format::Tsv,
            FormatArg::Jsonl => Format::Jsonl,
        });
        let decimal = self.decimal.map(|mark| match mark {
            MarkArg::Point => DecimalMark::Point,
            MarkArg::Comma => DecimalMark::Comma,
        });
        TableOptions {
            format,
            has_no_header: self.no_header,
            decimal,
            has_no_quotes: self.no_quotes,
            fills_rows: self.fill_rows,
            keeps_totals: self.keep_totals,
        }
    }

    /// Returns how rows are presented to the mapper, or `None` if it reads raw lines.
    pub(super) fn rows(&self) -> Option<RowLines> {
        let columns = (!self.columns.is_empty()).then(|| self.columns.clone());
        (self.json_rows || columns.is_some()).then(|| RowLines { columns, hints: self.hints() })
    }
}

/// Returns the aggregation query, or `None` if this is not a table job.
pub(super) fn parse_query(args: &RunArgs) -> Result<Option<Query>> {
    let table = &args.table;
    let Some(function) = args.app.and_then(App::function) else {
        if !table.by.is_empty() || table.of.is_some() {
            bail!("--by and --of are only valid for sum, count, avg, min and max");
        }
        if table.hints() != TableOptions::default() && table.rows().is_none() {
            bail!("table options require sum, count, avg, min, max, --columns or --json-rows");
        }
        return Ok(None);
    };
    if table.of.is_none() && function != Function::Count {
        bail!("--of is missing: specify the column to aggregate");
    }
    if args.skip_bad_records {
        bail!("--skip-bad-records is not supported for tables");
    }
    Ok(Some(Query { function, by: table.by.clone(), of: table.of.clone() }))
}

/// Inspects the files, and plans the job for an aggregation query.
pub(super) fn plan_query(
    args: &TableArgs,
    query: &Query,
    files: &[InputFile],
    tasks: &mut [MapTask],
    reduces: u32,
) -> Result<Application> {
    Ok(Application::Table(Box::new(QueryJob::plan(query, &args.hints(), files, tasks, reduces)?)))
}
