//! Parsing of Hadoop Streaming options.

use anyhow::{Context, Result, anyhow, bail};

use super::paths::split_list;
use super::settings::HadoopSettings;

/// A parsed command line.
#[derive(Debug, Default)]
pub(super) struct CommandLine {
    pub(super) inputs: Vec<String>,
    pub(super) output: String,
    pub(super) mapper: Option<String>,
    pub(super) combiner: Option<String>,
    pub(super) reducer: Option<String>,
    pub(super) partitioner: Option<String>,
    /// `-files`: URIs, which may end in `#NAME`.
    pub(super) files: Vec<String>,
    /// `-file`: local paths.
    pub(super) local_files: Vec<String>,
    pub(super) environment: Vec<(String, String)>,
    pub(super) settings: HadoopSettings,
    /// Whether paths without a scheme are local.
    pub(super) is_local: bool,
    /// The coordinator's URL, or `None` to run the job locally.
    pub(super) coordinator: Option<String>,
    pub(super) lazy_output: bool,
    /// Whether the input format is `NLineInputFormat`.
    pub(super) splits_by_lines: bool,
}

/// Unsupported options, each with a reason or an alternative.
const UNSUPPORTED: [(&str, &str); 11] = [
    ("archives", "pass the archive's files with -files"),
    ("cacheArchive", "pass the archive's files with -files"),
    ("libjars", "Java classes cannot be run"),
    ("conf", "pass its settings with -D"),
    ("additionalconfspec", "pass its settings with -D"),
    ("tokenCacheFile", "there are no tokens"),
    ("inputreader", "inputs are lines of text"),
    ("io", "commands read and write text"),
    ("mapdebug", "errors include the tail of the command's stderr"),
    ("reducedebug", "errors include the tail of the command's stderr"),
    ("background", "use the shell's `&`"),
];

/// Options that take all values up to the next option.
const LIST_OPTIONS: [&str; 3] = ["input", "file", "cacheFile"];

const FLAGS: [&str; 3] = ["verbose", "debug", "lazyOutput"];

/// The text of `-help`.
pub(super) const USAGE: &str = "\
Usage: kontiki mr streaming OPTION...
   or: kontiki mr hadoop jar hadoop-streaming.jar OPTION...

  -input PATH...          files, directories and glob patterns
  -output DIR             directory for part-00000, part-00001, ... and _SUCCESS
  -mapper COMMAND         reads lines [default: cat]
  -reducer COMMAND        reads lines sorted by key; also aggregate, NONE [default: cat]
  -combiner COMMAND       reads the sorted output of one map task
  -files PATH[#NAME],...  files to ship to the commands' working directory
  -file PATH...           like -files
  -numReduceTasks N       number of output files [default: 1]; 0 is the same as -reducer NONE
  -partitioner CLASS      KeyFieldBasedPartitioner or HashPartitioner
  -inputformat CLASS      TextInputFormat, KeyValueTextInputFormat or NLineInputFormat
  -outputformat CLASS     TextOutputFormat
  -cmdenv NAME=VALUE      environment variable for all commands
  -D NAME=VALUE           Hadoop job property; kontiki.allow.partial=true is --allow-partial
  -fs file:///            treat paths without a scheme as local
  -jt http://HOST:PORT    submit the job to this coordinator

KONTIKI_HDFS names the local directory that holds HDFS paths.";

impl CommandLine {
    /// Parses the arguments that follow `hadoop jar hadoop-streaming.jar`.
    pub(super) fn parse(words: &[String]) -> Result<Self> {
        let mut line = Self::default();
        let mut words = words.iter().map(String::as_str).peekable();
        while let Some(word) = words.next() {
            let Some(option) = word.strip_prefix('-').filter(|option| !option.is_empty()) else {
                bail!("`{word}` belongs to no option: quote a command that has spaces");
            };
            let option = option.strip_prefix('-').unwrap_or(option);
            if let Some(setting) = option.strip_prefix('D').filter(|setting| !setting.is_empty()) {
                line.settings.add(setting)?;
                continue;
            }
            if FLAGS.contains(&option) {
                line.lazy_output |= option == "lazyOutput";
                continue;
            }
            if let Some((_, alternative)) = UNSUPPORTED.iter().find(|(name, _)| *name == option) {
                bail!("-{option} is not supported: {alternative}");
            }
            let value = words.next().ok_or_else(|| anyhow!("-{option} needs a value"))?;
            line.set_option(option, value)?;
            while LIST_OPTIONS.contains(&option)
                && let Some(more) = words.next_if(|word| !word.starts_with('-'))
            {
                line.set_option(option, more)?;
            }
        }
        line.validate()
    }

    fn set_option(&mut self, option: &str, value: &str) -> Result<()> {
        let text = || Some(value.to_owned());
        match option {
            "input" => self.inputs.extend(split_list(value).into_iter().map(str::to_owned)),
            "output" => value.clone_into(&mut self.output),
            "mapper" => self.mapper = text(),
            "combiner" => self.combiner = text(),
            "reducer" => self.reducer = text(),
            "partitioner" => self.partitioner = text(),
            "files" | "cacheFile" => {
                self.files.extend(split_list(value).into_iter().map(str::to_owned))
            }
            "file" => self.local_files.push(value.to_owned()),
            "numReduceTasks" => self.settings.set("mapreduce.job.reduces", value),
            "D" | "jobconf" => self.settings.add(value)?,
            "cmdenv" => {
                let (name, value) = value
                    .split_once('=')
                    .filter(|(name, _)| !name.is_empty())
                    .with_context(|| format!("-cmdenv {value} is not NAME=VALUE"))?;
                self.environment.push((name.to_owned(), value.to_owned()));
            }
            "inputformat" => {
                check_class(
                    option,
                    value,
                    &["TextInputFormat", "KeyValueTextInputFormat", "NLineInputFormat"],
                )?;
                self.splits_by_lines = value.ends_with("NLineInputFormat");
            }
            "outputformat" => check_class(option, value, &["TextOutputFormat"])?,
            "fs" | "dfs" => self.is_local = value == "local" || value.starts_with("file:"),
            "jt" if value.contains("://") => self.coordinator = text(),
            "jt" if value == "local" => {}
            "jt" => {
                bail!("-jt {value} is not a Kontiki coordinator URL: expected http://HOST:PORT")
            }
            _ => bail!(
                "Hadoop Streaming has no option -{option}\nhint: -help lists the supported options"
            ),
        }
        Ok(())
    }

    fn validate(mut self) -> Result<Self> {
        if self.inputs.is_empty() {
            bail!("-input is missing");
        }
        if self.output.is_empty() {
            bail!("-output is missing");
        }
        if self.reducer.as_deref() == Some("NONE") {
            self.settings.set("mapreduce.job.reduces", "0");
        }
        self.settings.check()?;
        Ok(self)
    }
}

fn check_class(option: &str, class: &str, supported: &[&str]) -> Result<()> {
    if supported.contains(&class.rsplit('.').next().unwrap_or(class)) {
        return Ok(());
    }
    bail!("-{option} {class} is not supported, only {}", supported.join(", "))
}

/// Returns the unqualified name if the command is a Java class, such as
/// `org.apache.hadoop.mapred.lib.IdentityMapper`.
pub(super) fn java_class(command: &str) -> Option<&str> {
    let (package, name) = command.rsplit_once('.')?;
    let is_package = package.contains('.')
        && package.split('.').all(|part| part.starts_with(|c: char| c.is_ascii_lowercase()))
        && package.chars().all(|c| c.is_ascii_alphanumeric() || "._".contains(c));
    let is_name = name.starts_with(|c: char| c.is_ascii_uppercase())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_$".contains(c));
    (is_package && is_name).then_some(name)
}

/// Splits a command into words as Hadoop does: at spaces and quotes, without a shell.
pub(super) fn split_words(command: &str) -> Vec<&str> {
    let (mut words, mut start, mut quote) = (Vec::new(), 0, None);
    for (at, character) in command.char_indices() {
        match (quote, character) {
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            (None, ' ') => {}
            _ => continue,
        }
        words.push(command.get(start..at).unwrap_or_default());
        start = at + character.len_utf8();
    }
    words.push(command.get(start..).unwrap_or_default());
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<CommandLine> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        CommandLine::parse(&words)
    }

    #[test]
    fn parses_options() {
        let line = parse(
            "-D mapred.reduce.tasks=2 -Dmy.setting=x -files a.py#b.py,c -input /a,/b{1,2} -input /c /d \
             -output out -mapper b.py -reducer aggregate -cmdenv A=b=c -file /x/y.sh -numReduceTasks 3 \
             -inputformat org.apache.hadoop.mapred.TextInputFormat -verbose -jobconf other=1",
        );
        let line = line.expect("a line");
        assert_eq!(line.inputs, ["/a", "/b{1,2}", "/c", "/d"]);
        assert_eq!(
            (line.files, line.local_files),
            (vec!["a.py#b.py".into(), "c".into()], vec!["/x/y.sh".into()])
        );
        assert_eq!(line.environment, [("A".to_owned(), "b=c".to_owned())]);
        assert_eq!(line.settings.get("mapreduce.job.reduces"), Some("3"));
        assert_eq!(
            (line.settings.get("my.setting"), line.settings.get("other")),
            (Some("x"), Some("1"))
        );
        for (input, expected) in [
            ("-input a", "-output is missing"),
            ("-output a", "-input is missing"),
            ("-input a -output b -mapper grep x", "`x` belongs to no option"),
            ("-input a -output b -archives x.zip", "-archives is not supported"),
            ("-input a -output b -libjars x.jar", "-libjars is not supported"),
            ("-input a -output b -inputformat com.x.Format", "com.x.Format is not supported"),
            ("-input a -output b -frobnicate x", "no option -frobnicate"),
            (
                "-input a -output b -D mapreduce.output.fileoutputformat.compress=true",
                "compression",
            ),
            ("-input a -output", "-output needs a value"),
        ] {
            let message = parse(input).expect_err(input).to_string();
            assert!(message.contains(expected), "{input}: {message}");
        }
    }

    #[test]
    fn splits_commands_without_shell() {
        for (command, expected) in [
            ("awk -F '\t' '{print $1}'", &["awk", "-F", "\t", "{print $1}"][..]),
            ("a  \"b c\" d|e $HOME", &["a", "b c", "d|e", "$HOME"]),
            ("x 'it''s'", &["x", "it", "s"]),
            ("x '\"'", &["x", "\""]),
        ] {
            assert_eq!(split_words(command), expected);
        }
    }

    #[test]
    fn recognizes_java_classes() {
        let lib = "org.apache.hadoop.mapred.lib.IdentityMapper";
        assert_eq!(java_class(lib), Some("IdentityMapper"));
        for command in ["map.py", "./a.b.C", "a.b.sh", "/bin/cat", "com.Main x", "IdentityMapper"] {
            assert_eq!(java_class(command), None, "{command}");
        }
    }
}
