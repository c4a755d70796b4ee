//! The rule that every option of `mr run` is either used or refused.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use kontiki_mapreduce::table::{Aggregate, Aggregation, Function};

use super::{App, RunArgs};

/// The options on the command line, each with the positions of its values.
#[derive(Debug, Default)]
pub(super) struct GivenOptions(BTreeMap<String, Vec<usize>>);

impl GivenOptions {
    pub(super) fn positions(&self, id: &str) -> &[usize] {
        self.0.get(id).map_or(&[], Vec::as_slice)
    }
}

impl FromArgMatches for GivenOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let ids = matches.ids().map(clap::Id::as_str);
        let given = ids.filter(|id| matches.value_source(id) == Some(ValueSource::CommandLine));
        let positions = |id| matches.indices_of(id).into_iter().flatten().collect();
        Ok(Self(given.map(|id| (id.to_owned(), positions(id))).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for GivenOptions {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// A set of options, whether the job uses them, and what they need.
type OptionRule = (&'static [&'static str], bool, &'static str);

/// The options that only tune a parallel run. The reference implementation accepts them, so that it
/// can check any command line.
const TUNING: [&str; 4] = ["workers", "memory", "split_size", "combiner"];

/// Refuses the options that the job would ignore.
pub(super) fn check(args: &RunArgs, aggregation: Option<&Aggregation>, reduces: u32) -> Result<()> {
    let is_given = |id: &&str| args.given.0.contains_key(*id);
    let flag = |id: &str| format!("--{}", id.replace('_', "-"));
    for (ids, is_used, requirement) in rules(args, aggregation, reduces) {
        if let Some(id) = ids.iter().copied().find(is_given).filter(|_| !is_used) {
            bail!("{} {requirement}", flag(id));
        }
    }
    let reduces = (reduces > 1).then_some("reduces");
    for id in TUNING.into_iter().chain(reduces).filter(is_given).filter(|_| args.sequential) {
        eprintln!("warning: {} has no effect with --sequential", flag(id));
    }
    Ok(())
}

fn rules(args: &RunArgs, aggregation: Option<&Aggregation>, reduces: u32) -> [OptionRule; 17] {
    let (is_streaming, is_table) = (args.mapper.is_some(), aggregation.is_some());
    let reads_rows = is_streaming && args.table.passes_rows();
    let aggregates = || aggregation.into_iter().flat_map(|aggregation| &aggregation.aggregates);
    let has = |functions: &[Function]| {
        aggregates().any(|aggregate| matches!(aggregate, Aggregate::Of(function, _) if functions.contains(function)))
    };
    let compares = has(&[Function::Minimum, Function::Maximum]);
    [
        (
            &["order"],
            is_streaming,
            "requires --mapper\nhint: `--mapper cat --reducer cat --reduces 1 --order -n` sorts \
             lines by number, and `--top N` ranks a table's groups",
        ),
        (
            &["partitioner"],
            is_streaming,
            "requires --mapper: built-in jobs have their own partitioner",
        ),
        (
            &[
                "reducer",
                "combiner",
                "map_output_separator",
                "key_fields",
                "reduce_input_separator",
                "files",
                "raw_lines",
                "task_timeout",
                "logs",
                "cmdenv",
                "columns",
                "json_rows",
            ],
            is_streaming,
            "requires --mapper",
        ),
        (
            &[
                "order",
                "partitioner",
                "map_output_separator",
                "key_fields",
                "reduce_input_separator",
            ],
            reduces > 0,
            "has no effect on a map-only job, whose output is not sorted",
        ),
        (&["raw_lines"], !reads_rows, "cannot be combined with --columns or --json-rows"),
        (&["pattern"], args.app == Some(App::Grep), "is only valid for grep"),
        (&["top"], is_table || args.app == Some(App::Top), "is only valid for top and table jobs"),
        (
            &["by", "of", "count", "sum", "avg", "min", "max", "distinct", "bad_rows", "bom"],
            is_table,
            "is only valid for table jobs: sum, count, avg, min, max, distinct and aggregate",
        ),
        (
            &["of"],
            args.app != Some(App::Aggregate),
            "is not used by aggregate\nhint: pass --sum COLUMN, for example",
        ),
        (
            &[
                "format",
                "no_header",
                "header_line",
                "delimiter",
                "escape",
                "no_quotes",
                "comment",
                "no_comments",
                "repeated_headers",
                "fill_rows",
                "keep_totals",
                "skip_totals",
            ],
            is_table || reads_rows,
            "requires a table job, --columns or --json-rows",
        ),
        (
            &["decimal"],
            compares || has(&[Function::Sum, Function::Average]),
            "is only valid for sum, avg, min and max",
        ),
        (&["type", "dates"], compares, "is only valid for min and max"),
        (
            &["null"],
            aggregates().any(|aggregate| *aggregate != Aggregate::Rows),
            "requires an aggregate of a column",
        ),
        (&["skip_bad_records"], !is_table, "is not supported for tables\nhint: pass --bad-rows N"),
        (&["bom"], args.export.output_file.is_some(), "requires --output-file"),
        (
            &["json", "work", "keep_work", "attempts", "skip_bad_records", "bad_rows"],
            !args.sequential,
            "cannot be combined with --sequential",
        ),
        (
            &["work", "keep_work"],
            args.coordinator.is_none(),
            "cannot be combined with --coordinator",
        ),
    ]
}
