//! The serializable job specification, which the driver sends to the workers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::apps::{Grep, Indexer, Sort, Top, WordCount};
use crate::streaming::each::Wave;
use crate::streaming::{Commands, Streaming};
use crate::table::QueryJob;
use crate::task::{Compiled, Program};

/// The default number of reduce tasks, as in the course lab.
pub const REDUCES: u32 = 10;

/// The maximum number of reduce tasks.
pub const REDUCES_MAX: u32 = 100_000;

/// The program that a job runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Application {
    /// The `wc` job, which counts word occurrences.
    WordCount,
    /// The `indexer` job, which builds an inverted index.
    Indexer,
    /// The `grep` job, which finds the lines that contain a pattern.
    Grep {
        /// The literal bytes to search for.
        pattern: Vec<u8>,
        /// Number of map tasks.
        maps: u32,
    },
    /// The `sort` job, which sorts lines in byte order.
    Sort {
        /// The partition boundaries: the first key of every reduce task except the first.
        borders: Vec<Vec<u8>>,
    },
    /// The `top` job, which finds the most frequent words.
    Top {
        /// The number of words to output.
        most: u64,
    },
    /// An aggregate query over tabular data.
    Table(Box<QueryJob>),
    /// A streaming job, whose commands read and write lines.
    Streaming(Commands),
    /// A custom job. See [`Jobs`](crate::job::registry::Jobs).
    Own {
        /// The name under which the job is registered.
        name: String,
        /// The parameters for the job's constructor.
        parameters: Vec<u8>,
    },
}

impl Application {
    /// Returns the program for a built-in application, or `None` for a custom job.
    pub(crate) fn built_in(&self) -> Option<Arc<dyn Program>> {
        Some(match self {
            Application::WordCount => Arc::new(Compiled(WordCount)),
            Application::Indexer => Arc::new(Compiled(Indexer)),
            Application::Grep { pattern, maps } => Arc::new(Compiled(Grep::new(pattern, *maps))),
            Application::Sort { borders } => Arc::new(Compiled(Sort::new(borders.clone()))),
            Application::Top { most: limit } => {
                let limit = usize::try_from(*limit).unwrap_or(usize::MAX);
                Arc::new(Compiled(Top::new(limit)))
            }
            Application::Table(answer) => Arc::new((**answer).clone()),
            Application::Streaming(commands) => match Wave::from_commands(commands) {
                Some(wave) => Arc::new(wave),
                None => Arc::new(Streaming::new(commands.clone())),
            },
            Application::Own { .. } => return None,
        })
    }

    /// Describes the program in one line, for the status page.
    pub(crate) fn describe(&self) -> String {
        match self {
            Application::WordCount => "wc".into(),
            Application::Indexer => "indexer".into(),
            Application::Grep { pattern, .. } => {
                format!("grep --pattern {}", String::from_utf8_lossy(pattern))
            }
            Application::Sort { .. } => "sort".into(),
            Application::Top { most } => format!("top --top {most}"),
            Application::Table(query) => {
                format!("table of {}", query.schema().columns().join(", "))
            }
            Application::Streaming(commands) => {
                let stages =
                    [Some(&commands.mapper), commands.combiner.as_ref(), Some(&commands.reducer)];
                let stages = ["mapper", "combiner", "reducer"].into_iter().zip(stages);
                let stages = stages.filter_map(|(stage, command)| {
                    Some(format!("{stage} `{}`", command.filter(|command| !command.is_empty())?))
                });
                stages.collect::<Vec<_>>().join(", ")
            }
            Application::Own { name, .. } => name.clone(),
        }
    }
}
