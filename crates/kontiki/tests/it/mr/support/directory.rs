//! A temporary directory in which `kontiki mr` commands run.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::support::{kontiki, unpack};

pub(crate) struct Directory(tempfile::TempDir);

impl Directory {
    pub(crate) fn with_files(files: &[(&str, &str)]) -> Self {
        let dir = Self(tempfile::tempdir().expect("a directory"));
        files.iter().for_each(|(name, text)| dir.write(name, text));
        dir
    }

    /// Returns a copy of the files that the release of a cluster version has written.
    pub(crate) fn of_release(version: u8) -> Self {
        let dir = Self::with_files(&[]);
        unpack(&format!("mapreduce-{version}"), dir.0.path());
        dir
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().expect("a parent")).expect("created");
        fs::write(self.path(name), text).expect("written");
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// Returns a shell that runs `script` here, with `mr` as short for `kontiki mr`.
    pub(crate) fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.arg("-ec").arg(format!("mr() {{ \"$K\" mr \"$@\"; }}\n{script}"));
        shell.env("K", kontiki()).current_dir(self.0.path());
        shell
    }

    /// Runs a script that must succeed, and returns its stdout and stderr.
    pub(crate) fn succeed(&self, script: &str) -> (String, String) {
        let finished = self.shell(script).output().expect("a shell");
        let stderr = String::from_utf8_lossy(&finished.stderr).into_owned();
        assert!(finished.status.success(), "{script}: {stderr}");
        (String::from_utf8_lossy(&finished.stdout).into_owned(), stderr)
    }

    /// Runs a script that must fail with all the `expected` texts on stderr.
    pub(crate) fn fail(&self, script: &str, expected: &[&str]) {
        let finished = self.shell(script).output().expect("a shell");
        let stderr = String::from_utf8_lossy(&finished.stderr);
        let has_texts = expected.iter().all(|text| stderr.contains(text));
        assert!(!finished.status.success() && has_texts, "{script}: {stderr}");
    }
}
