//! `kontiki mr run`: job validation and planning, and local execution.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use kontiki_mapreduce::apps::sample;
use kontiki_mapreduce::driver::interrupt::{GRACE_PERIOD, Interrupt};
use kontiki_mapreduce::driver::takeover::{check_not_input, check_output};
use kontiki_mapreduce::driver::threads::{self, ThreadOptions};
use kontiki_mapreduce::input::{
    InputFile, MapTask, PinnedObjects, enable_legacy_text, inspect_objects, plan, plan_lines,
};
use kontiki_mapreduce::job::description::Description;
use kontiki_mapreduce::job::registry::Jobs;
use kontiki_mapreduce::job::spec::{Application, REDUCES};
use kontiki_mapreduce::local::Progress;
use kontiki_mapreduce::output::upstream;
use kontiki_mapreduce::storage::scratch::ScratchDir;
use kontiki_mapreduce::storage::store::{self, is_store};
use kontiki_mapreduce::streaming::{
    Commands, Fields, LOGS, ORDER, Order, RAW_LINES, ROWS, ShippedFile, TIME_LIMIT, check_command,
};
use kontiki_mapreduce::table::{RowFormat, align_to_rows};
use kontiki_mapreduce::task::{MEMORY_BYTES_MIN, Program};
use kontiki_objects::is_url;
use kontiki_platform::names::FileName;
use kontiki_schedule::driver::Ending;

use super::front_end::JobStats;
use super::plan::{JobPlan, claim, worker_count};
use super::progress::with_progress;
use super::report::{RunTotals, format_summary, print_counters, summary_json};
use super::{App, RunArgs, cat, options, tables};

/// The default of `top --top`.
const TOP_WORDS: u64 = 10;

/// Runs `mr run`, and exports its output if requested.
pub(super) fn run_command(mut args: RunArgs) -> Result<()> {
    args.export.check()?;
    let exports_to_stdout = args.export.output_file.is_some() && args.export.file().is_none();
    if args.json && exports_to_stdout {
        bail!("--json and `--output-file -` would both write to stdout");
    }
    let mut _temporary = None;
    args.output = match &args.output_option {
        Some(output) => output.clone(),
        None if args.coordinator.is_some()
            || args.table.sets_rows_aside()
            || args.skip_bad_records
            || args.keep_work =>
        {
            bail!("--coordinator, --bad-rows, --skip-bad-records and --keep-work need an --output")
        }
        None => {
            let parent = args.work.clone().unwrap_or_else(std::env::temp_dir);
            _temporary.insert(ScratchDir::create(&parent)?).path().join("output")
        }
    };
    let is_listable = !is_store(args.output.as_os_str().as_bytes());
    if args.export.output_file.is_some() && !is_listable {
        bail!("--output-file cannot be combined with a kontiki:// output");
    }
    if (args.skip_bad_records || args.table.sets_rows_aside()) && !is_listable {
        bail!(
            "--skip-bad-records and --bad-rows cannot be combined with a kontiki:// output, which has \
             no place for what they set aside\nhint: use a directory as the output"
        );
    }
    if args.detach && !is_listable {
        bail!(
            "--detach cannot be combined with a kontiki:// output: only the driver \
             removes the keys of a failed job"
        );
    }
    run(&args)?;
    let is_table = tables::parse_aggregation(&args)?.is_some();
    let output = args.output.quoted();
    if args.export.output_file.is_some() {
        args.export.write(&cat::list_outputs(&args.output)?, is_table)?;
    }
    match args.export.file() {
        _ if args.quiet || args.detach || exports_to_stdout || !is_listable => {}
        Some(file) => eprintln!("the result is in {}", file.escaped()),
        None if is_table => eprintln!(
            "`kontiki mr cat {output}` prints the output. With --header or --output-file FILE, it is \
             CSV with column names"
        ),
        None => eprintln!("`kontiki mr cat {output}` prints the output"),
    }
    Ok(())
}

pub(super) fn run(args: &RunArgs) -> Result<()> {
    let start = Instant::now();
    let _pinned = PinnedObjects::begin();
    let plan = prepare(args)?;
    let program = Jobs::new().program(&plan.description.application)?;
    if args.sequential {
        run_sequential(args, plan, &*program)
    } else if args.processes || args.coordinator.is_some() {
        super::remote::run(args, plan, start)
    } else {
        run_local(args, plan, &*program, start)
    }
}

/// Validates the arguments, inputs and output, and plans the tasks. No task runs before this
/// succeeds.
fn prepare(args: &RunArgs) -> Result<JobPlan> {
    if args.memory < MEMORY_BYTES_MIN {
        bail!("--memory must be at least {} MiB", MEMORY_BYTES_MIN >> 20);
    }
    if args.split_size == 0 {
        bail!("--split-size is 0");
    }
    let mut reduces = args.reduces.unwrap_or(REDUCES);
    let query = tables::parse_aggregation(args)?;
    if query.is_some() || args.app == Some(App::Top) {
        // Default to a single file, sorted by group.
        reduces = args.reduces.unwrap_or(1);
        if reduces != 1 && (args.top.is_some() || query.is_none()) {
            bail!("top uses one reduce task; omit --reduces");
        }
    }
    if args.pattern.is_none() && args.app == Some(App::Grep) {
        bail!("--pattern is required for grep");
    }
    if args.mapper.is_some() {
        reduces = check_commands(args, reduces)?;
    } else if reduces == 0 && args.front_end.is_none() {
        bail!("--reduces 0 requires --mapper: built-in jobs have a reduce phase");
    }
    options::check(args, query.as_ref(), reduces)?;
    let inputs_and_output = args.input.iter().map(|input| input.as_bytes());
    if inputs_and_output
        .chain([args.output.as_os_str().as_bytes()])
        .any(|name| name.starts_with(b"memory://"))
    {
        bail!("memory:// is only for tests: its data is lost when the process exits");
    }
    let lines = [App::Grep, App::Sort];
    if is_store(args.output.as_os_str().as_bytes())
        && args.app.is_some_and(|app| lines.contains(&app))
    {
        bail!("grep and sort output lines, not key/value pairs: use a directory as the output");
    }
    // The arguments are valid. Next, check the output and list the inputs.
    let mut replaced = check_output(&args.output, args.overwrite, &args.access.client()?)?;
    replaced.extend(args.export.file().map(Into::into));
    let inputs: Vec<&[u8]> = args.input.iter().map(|input| input.as_bytes()).collect();
    let listing = upstream::list(&inputs, None)?;
    let (warnings, mut inherited) = upstream::check(&listing, &args.output, args.allow_partial)?;
    let mut files = kontiki_mapreduce::input::inspect(listing.files)?;
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
    let shipped = args.streaming.files.iter().map(|file| std::ffi::OsStr::new(file).as_bytes());
    check_not_input(&replaced, &mut files.iter().map(|file| &*file.name).chain(shipped))?;
    for keys in files.iter_mut().filter_map(|file| file.keys.as_mut()) {
        keys.values_only = matches!(args.app, Some(App::Wc | App::Indexer | App::Top));
    }
    let lines_per_task = args.front_end.as_ref().and_then(|job| job.lines_per_task());
    inspect_objects(&mut files, lines_per_task.map_or(args.split_size, |_| 0))?;
    let reads_lines = args.mapper.is_some() && !args.streaming.raw_lines;
    // UTF-8 needs no conversion, which would only hide its invalid bytes.
    let encoding = args.encoding.filter(|encoding| encoding.name() != "UTF-8");
    if encoding.is_some() || reads_lines || query.is_some() {
        enable_legacy_text(&mut files, encoding)?;
    }
    args.front_end.as_ref().map_or(Ok(()), |job| job.check(&files))?;
    let mut tasks = match lines_per_task {
        Some(lines) => plan_lines(&files, lines)?,
        None if query.is_some() => plan(&files, tables::split_bytes(args, &files)),
        None => plan(&files, args.split_size),
    };
    let application = match query {
        Some(query) => {
            let job = tables::plan_aggregation(args, query, &files, &mut tasks, reduces)?;
            inherited.is_localized = job.schema().may_be_localized();
            Application::Table(Box::new(job))
        }
        None if args.mapper.is_some() && args.table.passes_rows() => {
            let (rows, tables) = tables::plan_rows(args, &files, &mut tasks)?;
            inherited.is_localized |= tables.may_be_localized();
            Application::Streaming(build_commands(args, Some(rows))?)
        }
        None => build_application(args, &files, &mut tasks, reduces)?,
    };
    let views = store::keep_views_alive(&tasks, true);
    let [for_maps, for_reduces] =
        args.front_end.as_ref().map_or([!args.no_backups; 2], |job| job.backups());
    let description = Description::new(application, tasks, reduces, &args.output)
        .with_backups(for_maps, for_reduces);
    let description = match description.with_names(args.output_names.into()) {
        description if args.coordinator.is_some() => description.with_job_commit(inherited),
        description => description.with_inherited(inherited),
    };
    // A plan may have millions of files.
    let files = if args.sequential { files } else { Vec::new() };
    Ok(JobPlan { files, description, views })
}

/// Validates a streaming job's commands, and returns its number of reduce tasks.
fn check_commands(args: &RunArgs, reduces: u32) -> Result<u32> {
    let reducer = args.reducer.as_deref().filter(|reducer| *reducer != "NONE");
    let maps_only = reduces == 0 || args.reducer.as_deref() == Some("NONE");
    match (reducer, maps_only) {
        (None, false) => bail!("--mapper requires --reducer or --reduces 0"),
        (Some(_), true) => bail!("--reduces 0 cannot be combined with --reducer"),
        _ => {}
    }
    if maps_only && args.combiner.is_some() {
        bail!("a map-only job cannot have a --combiner");
    }
    let files = ShippedFile::read(&args.streaming.files).map_err(|error| anyhow!(error))?;
    for command in [args.mapper.as_deref(), args.combiner.as_deref(), reducer].into_iter().flatten()
    {
        let first = command.split_whitespace().next().unwrap_or_default();
        if !files.iter().any(|file| file.is_run_by(first)) {
            check_command(command).map_err(|error| anyhow!(error))?;
        }
    }
    Ok(if maps_only { 0 } else { reduces })
}

/// Parses the value of `--cmdenv`.
pub(super) fn parse_variable(text: &str) -> Result<(String, String)> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => bail!("--cmdenv {text} is not NAME=VALUE"),
    }
}

fn build_commands(args: &RunArgs, rows: Option<RowFormat>) -> Result<Commands> {
    let streaming = &args.streaming;
    let mut fields = Fields { key_fields: streaming.key_fields, ..Fields::default() };
    if let Some(separator) = &streaming.map_output_separator {
        fields.map_output = separator.as_bytes().to_vec();
    }
    if let Some(separator) = &streaming.reduce_input_separator {
        fields.reduce_input = separator.as_bytes().to_vec();
    }
    if fields.map_output.is_empty() || fields.reduce_input.is_empty() {
        bail!("a separator is empty");
    }
    let raw = streaming.raw_lines.then(|| Ok((RAW_LINES.to_owned(), "true".to_owned())));
    let order = streaming.order.as_ref().map(|order| Ok((ORDER.to_owned(), order.clone())));
    let ordered = streaming.order.as_ref().and_then(|order| order.parse().ok());
    if let Some(last) = ordered.as_ref().map(Order::fields)
        && last > streaming.key_fields as usize
    {
        bail!(
            "--order names field {last}, and keys have {}\nhint: --key-fields {last}",
            streaming.key_fields
        );
    }
    let rows = rows.map(|rows| Ok((ROWS.to_owned(), serde_json::to_string(&rows)?)));
    let limit = streaming.task_timeout.map(|seconds| match Duration::try_from_secs_f64(seconds) {
        Ok(limit) if limit.as_millis() > 0 => {
            Ok((TIME_LIMIT.to_owned(), limit.as_millis().to_string()))
        }
        _ => Err(anyhow!("invalid --task-timeout {seconds}")),
    });
    let logs = streaming.logs.as_ref().map(|dir| {
        let dir = std::path::absolute(dir).context("--logs")?;
        Ok((LOGS.to_owned(), dir.to_string_lossy().into_owned()))
    });
    let extra_variables = raw.into_iter().chain(order).chain(rows).chain(limit).chain(logs);
    Ok(Commands {
        mapper: args.mapper.clone().unwrap_or_default(),
        combiner: args.combiner.clone(),
        reducer: args.reducer.clone().unwrap_or_default(),
        fields,
        environment: streaming
            .cmdenv
            .iter()
            .map(|text| parse_variable(text))
            .chain(extra_variables)
            .collect::<Result<_>>()?,
        partitioning: streaming.partitioner,
        files: ShippedFile::read(&streaming.files).map_err(|error| anyhow!(error))?,
    })
}

fn build_application(
    args: &RunArgs,
    files: &[InputFile],
    tasks: &mut [MapTask],
    reduces: u32,
) -> Result<Application> {
    Ok(match args.app {
        Some(App::Wc) => Application::WordCount,
        Some(App::Indexer) => Application::Indexer,
        Some(App::Grep) => {
            let pattern = args.pattern.as_deref().unwrap_or_default().as_bytes().to_vec();
            // A sequential run has one task per file.
            let maps = if args.sequential { files.len() } else { tasks.len() };
            Application::Grep { pattern, maps: u32::try_from(maps).unwrap_or(u32::MAX) }
        }
        Some(App::Sort) => Application::Sort { borders: sample(files, reduces)? },
        Some(App::Top) => Application::Top { most: args.top.unwrap_or(TOP_WORDS) },
        // Table jobs do not get here: they are planned in `tables`.
        _ => Application::Streaming(if let Some(job) = &args.front_end {
            job.commands().clone()
        } else {
            align_to_rows(tasks)?;
            build_commands(args, None)?
        }),
    })
}

fn run_sequential(args: &RunArgs, plan: JobPlan, program: &dyn Program) -> Result<()> {
    if is_url(args.output.as_os_str().as_bytes()) {
        bail!("--sequential can only write to a directory, not to {}", args.output.escaped());
    }
    let output = Arc::new(claim(args, plan.description)?);
    let shared = Arc::clone(&output);
    // A sequential job cannot be cancelled, so clean up and exit the process instead.
    let interrupt = Interrupt::listen(Duration::ZERO, move || drop(shared.settle(Ending::Failed)))?;
    let result = threads::run_sequentially(&output, |file| {
        let result = match output.description().reduces {
            0 => program.sequential_maps(&plan.files, file),
            _ => program.sequential(&plan.files, file),
        };
        result.map_err(io::Error::other)
    });
    result.map_err(|error| interrupt.caught().map_or(error.into(), anyhow::Error::from))
}

fn run_local(args: &RunArgs, plan: JobPlan, program: &dyn Program, start: Instant) -> Result<()> {
    let options = ThreadOptions {
        workers: worker_count(args),
        memory_bytes: args.memory,
        attempts: args.attempts,
        skip_bad_records: args.skip_bad_records,
    };
    let (all_maps, all_reduces) = (plan.description.maps.len(), plan.description.reduces);
    let total: u64 = plan.description.maps.iter().map(MapTask::bytes).sum();
    let progress = Arc::new(Progress::default());
    let cancelled = Arc::clone(&progress);
    let interrupt =
        Interrupt::listen(GRACE_PERIOD, move || cancelled.cancelled.store(true, Relaxed))?;
    let output = claim(args, plan.description)?;
    let status = || {
        // Retried map tasks count their input again, so cap the percentage.
        let percent = (progress.input_bytes.load(Relaxed) * 100 / total.max(1)).min(100);
        let (maps, reduces) =
            (progress.maps_done.load(Relaxed), progress.reduces_done.load(Relaxed));
        // Map tasks fill the first half of the bar, and reduce tasks the second.
        let done = (percent + reduces * 100 / u64::from(all_reduces.max(1))) / 2;
        (
            done,
            format!(
                "map {maps}/{all_maps} ({percent} % of the input), reduce {reduces}/{all_reduces}"
            ),
        )
    };
    let outcome =
        with_progress(args.quiet, &status, || threads::run(&output, program, options, &progress));
    let summary =
        outcome.map_err(|error| interrupt.caught().map_or(error.into(), anyhow::Error::from))?;
    if let Some(job) = &args.front_end {
        job.report_stats(JobStats::Local(&summary));
    }
    let (maps, reduces) = (all_maps, all_reduces);
    let totals = RunTotals { maps, reduces, seconds: start.elapsed().as_secs_f64() };
    if !args.quiet {
        eprintln!("{}", format_summary(&summary, totals));
    }
    let counters: Vec<_> = summary.counters.iter().collect();
    print_counters(&args.output, args.quiet, &counters, summary.map.emitted.cast_signed());
    if args.json {
        println!("{}", summary_json(&summary, totals));
    }
    Ok(())
}
