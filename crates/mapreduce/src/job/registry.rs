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
    ///
    /// Workers decline a job whose name they do not have. To keep outdated workers from running
    /// old code, use a name of the form `NAME@VERSION`, as [`driver`](crate::driver) does.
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
        let constructor = self.0.get(name).ok_or_else(|| self.decline(name))?;
        constructor(parameters).map_err(TaskError::from)
    }

    /// Returns the error for a job that is not registered, or only in another version.
    fn decline(&self, name: &str) -> TaskError {
        let other = self.0.keys().find(|other| without_version(other) == without_version(name));
        TaskError::Unfit(match other {
            Some(other) => format!(
                "this worker runs a different version of the job: `{other}`, not `{name}`\n\
                 hint: restart it from the binary that submitted the job"
            ),
            None => format!(
                "this worker has no job `{name}`\nhint: run workers from the binary that registers it"
            ),
        })
    }
}

fn without_version(name: &str) -> &str {
    name.split_once('@').map_or(name, |(name, _)| name)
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

    #[test]
    fn declines_other_versions() {
        let jobs = Jobs::new().with("lines@1", |_| Ok(Grep::new(b"x", 1)));
        let error = |name: &str| {
            let application = Application::Own { name: name.to_owned(), parameters: Vec::new() };
            jobs.program(&application).err().map(|error| error.to_string())
        };
        assert_eq!(error("lines@1"), None);
        assert!(error("lines@2").unwrap().contains("`lines@1`, not `lines@2`"));
        assert!(error("lines").unwrap().contains("`lines@1`, not `lines`"));
        assert!(error("words@1").unwrap().contains("has no job"));
    }
}
