//! The registry of custom jobs.
//!
//! A program with custom jobs acts as both driver and worker. The driver submits a job's name and
//! parameters, and each worker, running the same binary, constructs the job from them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::Job;
use crate::error::{TaskError, UserError};
use crate::job::spec::Application;
use crate::task::{Compiled, Program};

type Constructor = Box<dyn Fn(&[u8]) -> Result<Arc<dyn Program>, UserError> + Send + Sync>;

/// Job constructors by name. With an empty registry, a worker runs only built-in and streaming
/// jobs.
#[derive(Default)]
pub struct Jobs(BTreeMap<String, Constructor>);

impl Jobs {
    /// Creates a registry with no custom jobs.
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a job. `constructor` builds it from the submitted parameters. It runs in the
    /// driver and in each worker, so it must be deterministic.
    #[must_use]
    pub fn with<J: Job + 'static>(
        mut self,
        name: &str,
        constructor: impl Fn(&[u8]) -> Result<J, UserError> + Send + Sync + 'static,
    ) -> Self {
        let constructor: Constructor =
            Box::new(move |parameters| Ok(Arc::new(Compiled(constructor(parameters)?))));
        self.0.insert(name.to_owned(), constructor);
        self
    }

    /// Returns the program that a worker runs for `application`.
    ///
    /// # Errors
    /// Returns [`TaskError::Unfit`] if the job is not registered, and [`TaskError::User`] if its
    /// constructor rejects the parameters.
    pub fn program(&self, application: &Application) -> Result<Arc<dyn Program>, TaskError> {
        let Application::Own { name, parameters } = application else {
            return application.built_in().ok_or_else(|| TaskError::Unfit("no such job".into()));
        };
        let constructor = self.0.get(name).ok_or_else(|| {
            TaskError::Unfit(format!(
                "this worker has no job `{name}`\nhint: run workers from the binary that registers it"
            ))
        })?;
        constructor(parameters).map_err(TaskError::from)
    }
}

impl std::fmt::Debug for Jobs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apps::Grep;

    #[test]
    fn constructs_job_from_name_and_parameters() {
        let jobs = Jobs::new().with("lines", |parameters| match parameters {
            b"" => Err(UserError::from("no pattern")),
            pattern => Ok(Grep::new(pattern, 1)),
        });
        let custom = |name: &str, parameters: &[u8]| Application::Own {
            name: name.to_owned(),
            parameters: parameters.to_owned(),
        };
        assert!(jobs.program(&custom("lines", b"x")).is_ok());
        assert!(matches!(jobs.program(&custom("lines", b"")), Err(TaskError::User { .. })));
        assert!(matches!(jobs.program(&custom("words", b"x")), Err(TaskError::Unfit(_))));
        assert!(jobs.program(&Application::WordCount).is_ok());
    }
}
