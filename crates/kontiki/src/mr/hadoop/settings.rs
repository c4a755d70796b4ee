//! Hadoop job properties (`-D NAME=VALUE`), under their current and deprecated names.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};

/// Current property names, and their Hadoop 1 equivalents.
const RENAMED: [(&str, &str); 27] = [
    ("mapreduce.job.reduces", "mapred.reduce.tasks"),
    ("mapreduce.job.maps", "mapred.map.tasks"),
    ("mapreduce.job.name", "mapred.job.name"),
    ("mapreduce.job.user.name", "user.name"),
    ("mapreduce.job.partitioner.class", "mapred.partitioner.class"),
    ("mapreduce.job.output.key.comparator.class", "mapred.output.key.comparator.class"),
    ("mapreduce.job.output.group.comparator.class", "mapred.output.value.groupfn.class"),
    ("mapreduce.partition.keypartitioner.options", "mapred.text.key.partitioner.options"),
    ("mapreduce.partition.keycomparator.options", "mapred.text.key.comparator.options"),
    ("mapreduce.map.output.key.field.separator", "map.output.key.field.separator"),
    ("mapreduce.output.textoutputformat.separator", "mapred.textoutputformat.separator"),
    ("mapreduce.output.fileoutputformat.compress", "mapred.output.compress"),
    ("mapreduce.output.fileoutputformat.compress.codec", "mapred.output.compression.codec"),
    ("mapreduce.output.fileoutputformat.outputdir", "mapred.output.dir"),
    ("mapreduce.input.fileinputformat.inputdir", "mapred.input.dir"),
    ("mapreduce.input.fileinputformat.split.maxsize", "mapred.max.split.size"),
    ("mapreduce.input.fileinputformat.split.minsize", "mapred.min.split.size"),
    ("mapreduce.input.lineinputformat.linespermap", "mapred.line.input.format.linespermap"),
    ("mapreduce.task.timeout", "mapred.task.timeout"),
    ("mapreduce.map.maxattempts", "mapred.map.max.attempts"),
    ("mapreduce.reduce.maxattempts", "mapred.reduce.max.attempts"),
    ("mapreduce.map.speculative", "mapred.map.tasks.speculative.execution"),
    ("mapreduce.reduce.speculative", "mapred.reduce.tasks.speculative.execution"),
    ("mapreduce.map.output.compress", "mapred.compress.map.output"),
    ("mapreduce.job.queuename", "mapred.job.queue.name"),
    ("mapreduce.job.priority", "mapred.job.priority"),
    ("mapreduce.task.io.sort.mb", "io.sort.mb"),
];

/// Properties that would change the output but are unsupported: the name, the only accepted values,
/// and the reason.
const UNSUPPORTED: [(&str, &[&str], &str); 6] = [
    ("mapreduce.output.fileoutputformat.compress", &["false"], "output compression is unavailable"),
    ("stream.map.input", &["text"], "commands read and write text"),
    ("stream.map.output", &["text"], "commands read and write text"),
    ("stream.reduce.input", &["text"], "commands read and write text"),
    ("stream.reduce.output", &["text"], "commands read and write text"),
    ("stream.stderr.reporter.prefix", &["reporter:"], "counters begin with `reporter:`"),
];

/// Job properties, keyed by their current names.
#[derive(Debug, Default)]
pub(super) struct HadoopSettings(BTreeMap<String, String>);

impl HadoopSettings {
    /// Parses and sets `NAME=VALUE`.
    pub(super) fn add(&mut self, text: &str) -> Result<()> {
        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                self.set(name, value);
                Ok(())
            }
            _ => bail!("-D {text} is not NAME=VALUE"),
        }
    }

    pub(super) fn set(&mut self, name: &str, value: &str) {
        let renamed = RENAMED.iter().find(|(_, deprecated)| *deprecated == name);
        let name = renamed.map_or(name, |(current, _)| current);
        self.0.insert(name.to_owned(), value.to_owned());
    }

    /// Returns a property by its current name, unless it is unset or empty.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>>
    where
        T::Err: std::error::Error + Send + Sync + 'static,
    {
        let parse = |text: &str| text.trim().parse().with_context(|| format!("-D {name}={text}"));
        self.get(name).map(parse).transpose()
    }

    /// Returns a Boolean property. As in Hadoop, its case does not matter.
    pub(super) fn flag(&self, name: &str, default: bool) -> Result<bool> {
        let parse = |text: &str| {
            text.trim().to_lowercase().parse().with_context(|| format!("-D {name}={text}"))
        };
        self.get(name).map_or(Ok(default), parse)
    }

    /// Rejects unsupported property values.
    pub(super) fn check(&self) -> Result<()> {
        for (name, accepted, reason) in UNSUPPORTED {
            if let Some(value) = self.get(name)
                && !accepted.contains(&value.to_lowercase().as_str())
            {
                bail!("-D {name}={value} is not supported: {reason}");
            }
        }
        Ok(())
    }

    /// Returns all properties as the environment variables that Hadoop passes to commands, under
    /// both old and new names.
    pub(super) fn to_env(&self) -> Vec<(String, String)> {
        let deprecated = |name: &String| {
            RENAMED
                .iter()
                .find(|(current, _)| current == name)
                .map(|(_, deprecated)| (*deprecated).to_owned())
        };
        let variable = |name: &str| -> String {
            name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect()
        };
        let variables = self.0.iter().flat_map(|(name, value)| {
            let names = [Some(name.clone()), deprecated(name)].into_iter().flatten();
            names.map(move |name| (variable(&name), value.clone()))
        });
        variables.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deprecated_names_are_aliases() {
        let mut settings = HadoopSettings::default();
        settings.add("mapred.reduce.tasks=3").expect("a setting");
        settings.add("my.own-one=a=b").expect("a setting");
        assert_eq!(settings.number::<u32>("mapreduce.job.reduces").expect("a number"), Some(3));
        let variables = settings.to_env();
        for (name, value) in
            [("mapred_reduce_tasks", "3"), ("mapreduce_job_reduces", "3"), ("my_own_one", "a=b")]
        {
            assert!(variables.contains(&(name.to_owned(), value.to_owned())), "{name}");
        }
        assert!(settings.check().is_ok() && settings.add("x").is_err());
        settings.add("mapred.output.compress=true").expect("a setting");
        assert!(settings.check().is_err());
    }
}
