//! Translation of a Hadoop Streaming command line into an `mr run` job.

use std::fmt::{self, Debug, Formatter};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail};
use clap::{Args, FromArgMatches};
use kontiki_mapreduce::input::{InputFile, path_of};
use kontiki_mapreduce::output::lock::is_incomplete;
use kontiki_mapreduce::streaming::{
    AGGREGATE, Commands, Fields, HADOOP, LINE_OFFSETS, ORDER, Partitioning, ShippedFile,
    TIME_LIMIT, check_command,
};
use kontiki_platform::names::shell_quote;
use kontiki_terminal::error_chain;

use super::command_line::{CommandLine, USAGE, java_class, split_words};
use super::paths::Paths;
use super::report::print_stderr;
use super::{AlreadyReported, report};
use crate::mr::cat::list_outputs;
use crate::mr::front_end::{FrontEndJob, JobStats};
use crate::mr::{OutputNames, RunArgs};

/// A Hadoop Streaming job.
struct Job {
    commands: Commands,
    paths: Paths,
    lines_per_task: Option<usize>,
    backups: [bool; 2],
}

impl Debug for Job {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.commands.fmt(f)
    }
}

impl FrontEndJob for Job {
    fn commands(&self) -> &Commands {
        &self.commands
    }

    fn lines_per_task(&self) -> Option<usize> {
        self.lines_per_task
    }

    fn backups(&self) -> [bool; 2] {
        self.backups
    }

    /// Rejects input files that are symlinks out of the HDFS root.
    fn check(&self, files: &[InputFile]) -> Result<()> {
        files.iter().try_for_each(|file| self.paths.check(path_of(&file.name)))
    }

    fn report_stats(&self, stats: JobStats<'_>) {
        match stats {
            JobStats::Local(summary) => report::log_local_counters(summary),
            JobStats::Cluster(status) => report::log_cluster_counters(status),
        }
    }
}

/// Runs a Hadoop Streaming command line.
pub(super) fn run(options: &[String]) -> Result<()> {
    if let [option, ..] = options
        && ["help", "info", "h"].contains(&option.trim_start_matches('-'))
    {
        println!("{USAGE}");
        return Ok(());
    }
    let id = job_id();
    let (args, output) = match plan_job(options, &id) {
        Ok(planned) => planned,
        Err(error) => return report_failure(&error_chain(&error)),
    };
    report::log("INFO", "mapreduce.Job", &format!("Running job: {id}"));
    if let Err(error) = crate::mr::run::run(&args) {
        if error.is::<crate::mr::Interrupted>() {
            return Err(error);
        }
        let error = error_chain(&error);
        let attempt = format!("{}_{}_0", id.replacen("job", "attempt", 1), failed_task(&error));
        let failed = format!("Task Id : {attempt}, Status : FAILED\n{error}");
        report::log("INFO", "mapreduce.Job", &failed);
        return report_failure("Job not successful!");
    }
    if options.iter().any(|option| option.ends_with("-lazyOutput")) {
        remove_empty_outputs(&args.output)?;
    }
    report::log("INFO", "mapreduce.Job", &format!("Job {id} completed successfully"));
    report::log("INFO", "streaming.StreamJob", &format!("Output directory: {output}"));
    Ok(())
}

fn report_failure(message: &str) -> Result<()> {
    report::log("ERROR", "streaming.StreamJob", message);
    print_stderr(format_args!("Streaming Command Failed!"));
    Err(AlreadyReported.into())
}

/// Extracts the task from an error message, in Hadoop's format: `r_000003` for `reduce 3`.
fn failed_task(error: &str) -> String {
    let mut words = error.split(|c: char| !c.is_alphanumeric());
    let kind = words.find(|word| ["map", "reduce"].contains(word)).unwrap_or("map");
    let number = words.next().and_then(|number| number.parse::<u32>().ok()).unwrap_or_default();
    format!("{}_{number:06}", kind.get(..1).unwrap_or("m"))
}

/// Returns a job id in Hadoop's format, unique on this machine.
fn job_id() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("job_{}_{:04}", now.as_millis(), std::process::id() % 10_000)
}

/// Returns the `mr run` arguments for a command line, and the output path as it was written.
fn plan_job(options: &[String], id: &str) -> Result<(RunArgs, String)> {
    let line = CommandLine::parse(options)?;
    let mut paths = Paths::from_env()?;
    if line.is_local {
        paths.prefer_local();
    }
    let mut args = default_args()?;
    args.input = Vec::new();
    for input in &line.inputs {
        match object_url(input) {
            Some(url) => args.input.push(url.into()),
            None => {
                let resolved = paths.glob(input).with_context(|| format!("-input {input}"))?;
                args.input
                    .extend(resolved.into_iter().map(|resolved| resolved.path.into_os_string()));
            }
        }
    }
    args.output = match object_url(&line.output) {
        Some(url) => url.into(),
        None => resolve_output_dir(&paths, &line.output)?,
    };
    let reduces = line.settings.number("mapreduce.job.reduces")?.unwrap_or(1);
    args.reduces = Some(reduces);
    if let Some(bytes) = line.settings.number("mapreduce.input.fileinputformat.split.maxsize")? {
        args.split_size = bytes;
    }
    if let Some(attempts) = line.settings.number("mapreduce.map.maxattempts")? {
        args.attempts = attempts;
    }
    args.allow_partial = line.settings.flag("kontiki.allow.partial", false)?;
    args.coordinator.clone_from(&line.coordinator);
    let commands = build_commands(&line, &paths, reduces, id, &args.output)?;
    let lines = line.settings.number("mapreduce.input.lineinputformat.linespermap")?.unwrap_or(1);
    let lines_per_task = line.splits_by_lines.then_some(lines);
    let speculates = |phase| line.settings.flag(&format!("mapreduce.{phase}.speculative"), true);
    let backups = [speculates("map")?, speculates("reduce")?];
    args.front_end = Some(Box::new(Job { commands, paths, lines_per_task, backups }));
    Ok((args, line.output))
}

/// Returns the default `mr run` arguments.
fn default_args() -> Result<RunArgs> {
    let command = RunArgs::augment_args(clap::Command::new("run"));
    let matches = command.try_get_matches_from(["run", "wc", "--input", "x", "--output", "x"])?;
    let mut args = RunArgs::from_arg_matches(&matches)?;
    (args.app, args.quiet, args.output_names) = (None, true, OutputNames::Hadoop);
    Ok(args)
}

/// Returns the normalized `s3://` URL, if the path refers to an object store.
fn object_url(path: &str) -> Option<String> {
    let (scheme, rest) = path.split_once("://")?;
    ["s3", "s3a", "s3n"].contains(&scheme).then(|| format!("s3://{rest}"))
}

/// Resolves the output directory, which must not exist unless a killed run left it behind.
fn resolve_output_dir(paths: &Paths, output: &str) -> Result<PathBuf> {
    let dir = paths.resolve(output).with_context(|| format!("-output {output}"))?.path;
    if fs::symlink_metadata(&dir).is_ok() && !is_incomplete(&dir) {
        bail!("Output directory {output} already exists");
    }
    Ok(dir)
}

/// Removes empty output files, for `-lazyOutput`.
fn remove_empty_outputs(dir: &Path) -> Result<()> {
    for output in list_outputs(dir)? {
        let output = path_of(&output);
        if fs::metadata(output).is_ok_and(|output| output.len() == 0) {
            fs::remove_file(output).context("cannot remove an empty output")?;
        }
    }
    Ok(())
}

fn build_commands(
    line: &CommandLine,
    paths: &Paths,
    reduces: u32,
    id: &str,
    output: &Path,
) -> Result<Commands> {
    let settings = &line.settings;
    let files = read_shipped_files(line, paths)?;
    let command = |option: &str, command: &Option<String>| {
        let Some(command) = command else { return Ok("cat".to_owned()) };
        match java_class(command) {
            Some("IdentityMapper" | "IdentityReducer") => return Ok("cat".to_owned()),
            Some("ValueAggregatorReducer") => return Ok(AGGREGATE.to_owned()),
            Some(_) => bail!("-{option} {command} is a Java class; only commands are supported"),
            None if option == "reducer" && command.eq_ignore_ascii_case(AGGREGATE) => {
                return Ok(AGGREGATE.to_owned());
            }
            None => {}
        }
        let mut words: Vec<&str> = split_words(command);
        if words.contains(&"|") {
            bail!(
                "-{option} {command}: as in Hadoop, commands run without a shell; use sh -c \
                 '...' for a `|`"
            );
        }
        let program = words.first_mut().ok_or_else(|| anyhow!("-{option} is empty"))?;
        // Shipped files are in the command's working directory.
        let local_file =
            line.local_files.iter().find(|local_file| is_same_file(local_file, program));
        if let Some(name) = local_file.and_then(|local_file| local_file.rsplit('/').next()) {
            *program = name;
        }
        if !files.iter().any(|file| file.is_run_by(program)) {
            check_command(program).map_err(|error| anyhow!("-{option}: {error}"))?;
        }
        Ok(words.iter().map(|word| shell_quote(word)).collect::<Vec<_>>().join(" "))
    };
    let combiner = line.combiner.as_ref().filter(|combiner| java_class(combiner).is_none());
    let combiner = combiner.map(|_| command("combiner", &line.combiner)).transpose()?;
    let key_fields = settings.number("stream.num.map.output.key.fields")?.unwrap_or(1);
    let separator = |name: &str| settings.get(name).unwrap_or("\t").as_bytes().to_vec();
    let fields = Fields {
        map_output: separator("stream.map.output.field.separator"),
        key_fields,
        reduce_input: separator("stream.reduce.input.field.separator"),
    };
    let mut environment = settings.to_env();
    let mut set = |name: &str, value: &str| environment.push((name.to_owned(), value.to_owned()));
    set(HADOOP, "true");
    if line.splits_by_lines && settings.get("stream.map.input.ignoreKey") != Some("true") {
        set(LINE_OFFSETS, "true");
    }
    if settings.get("mapreduce.task.timeout").is_none() {
        // Hadoop's default.
        set(TIME_LIMIT, "600000");
    }
    set("mapreduce_job_id", id);
    for name in ["mapreduce_output_fileoutputformat_outputdir", "mapred_output_dir"] {
        set(name, &output.to_string_lossy());
    }
    if let Some(order) = key_order(line)? {
        set(ORDER, &order);
    }
    environment.extend(line.environment.iter().cloned());
    Ok(Commands {
        mapper: command("mapper", &line.mapper)?,
        combiner: combiner.filter(|_| reduces > 0),
        reducer: if reduces > 0 { command("reducer", &line.reducer)? } else { String::new() },
        fields,
        environment,
        partitioning: partitioning(line)?,
        files,
    })
}

/// Reads the files to ship with the job, and marks them executable.
fn read_shipped_files(line: &CommandLine, paths: &Paths) -> Result<Vec<ShippedFile>> {
    let mut files_to_ship: Vec<(PathBuf, Option<&str>)> = Vec::new();
    for uri in &line.files {
        let (path, name) = match uri.rsplit_once('#') {
            Some((path, name)) => (path, Some(name)),
            None => (uri.as_str(), None),
        };
        // A path without a scheme is always local here, regardless of the default file system.
        let path = if path.contains(':') { paths.resolve(path)?.path } else { path.into() };
        files_to_ship.push((path, name));
    }
    files_to_ship.extend(line.local_files.iter().map(|path| (path.into(), None)));
    let files =
        ShippedFile::read_as(files_to_ship.iter().map(|(path, name)| (path.as_path(), *name)));
    let files = files.map_err(|error| anyhow!(error))?;
    Ok(files.into_iter().map(ShippedFile::executable).collect())
}

fn is_same_file(a: &str, b: &str) -> bool {
    let path = |path: &str| fs::canonicalize(path).ok();
    path(a).is_some_and(|a| path(b) == Some(a))
}

fn partitioning(line: &CommandLine) -> Result<Partitioning> {
    let setting = line.settings.get("mapreduce.job.partitioner.class");
    let Some(class) = line.partitioner.as_deref().or(setting) else {
        return Ok(Partitioning::Key);
    };
    match class.rsplit('.').next() {
        Some("HashPartitioner") => Ok(Partitioning::Key),
        Some("KeyFieldBasedPartitioner") => {
            if let Some(fields) = line.settings.number::<u32>("num.key.fields.for.partition")? {
                return Ok(Partitioning::Fields { from: 1, to: Some(fields.max(1)) });
            }
            let options = line.settings.get("mapreduce.partition.keypartitioner.options");
            options.unwrap_or("-k1").replace("-k ", "-k").trim().parse().map_err(|error: String| {
                anyhow!("-D mapreduce.partition.keypartitioner.options: {error}")
            })
        }
        _ => bail!(
            "-partitioner {class} is not supported; use KeyFieldBasedPartitioner or \
             HashPartitioner"
        ),
    }
}

/// Returns the key comparator's options, or `None` for byte order.
fn key_order(line: &CommandLine) -> Result<Option<String>> {
    let name = "mapreduce.job.output.key.comparator.class";
    let Some(class) = line.settings.get(name) else { return Ok(None) };
    match class.rsplit('.').next() {
        Some("KeyFieldBasedComparator") => {
            let options = line.settings.get("mapreduce.partition.keycomparator.options");
            let parsed = options.map(str::parse::<kontiki_mapreduce::streaming::Order>).transpose();
            parsed.map_err(|error| {
                anyhow!("-D mapreduce.partition.keycomparator.options: {error}")
            })?;
            Ok(options.map(str::to_owned))
        }
        _ => bail!("-D {name}={class} is not supported; use KeyFieldBasedComparator"),
    }
}
