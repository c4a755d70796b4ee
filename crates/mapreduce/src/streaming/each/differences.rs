//! Differences between the outputs of earlier runs and the current list and files.

use std::fs;
use std::io;
use std::path::Path;

use super::manifest::{Item, Manifest, ResumeOptions};
use super::template::Template;
use super::versions::Versions;

/// The number of items that an [`ItemSample`] names.
const EXAMPLES_MAX: usize = 3;

/// A count of items, and the first few of them.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ItemSample {
    /// The number of items.
    pub count: u64,
    /// The first items.
    pub examples: Vec<Item>,
}

impl ItemSample {
    fn add(&mut self, item: Item) {
        self.count += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(item);
        }
    }
}

/// The finished items whose outputs a fresh run might not produce.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Differences {
    /// The items that are no longer listed.
    pub unlisted: ItemSample,
    /// The items whose files changed after their command.
    pub changed: ItemSample,
    /// The items whose files changed during their command, which presumably edited them.
    pub edited: ItemSample,
    /// The items whose arguments follow the syntax of release 0.3.0, and differ for that reason.
    pub old_syntax: ItemSample,
}

impl Manifest {
    /// Compares the outputs with the current list and files.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn differences(&self) -> io::Result<Differences> {
        let (mut differences, mut versions) = (Differences::default(), self.versions()?);
        for item in self.finished()? {
            let item = item?;
            if !self.state(item.number).is_listed {
                differences.unlisted.add(item);
            } else if self.has_changed(&item, &mut versions)? {
                differences.changed.add(item);
            } else if self.template().has_old_syntax()
                && self.template().depends_on_syntax(&item.bytes())
            {
                differences.old_syntax.add(item);
            } else if versions.was_edited(item.number) {
                differences.edited.add(item);
            }
        }
        Ok(differences)
    }

    /// Deletes the outputs of changed items, and those that the [`ResumeOptions`] select. Returns
    /// their number.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn discard_outdated(&mut self) -> io::Result<u64> {
        let (mut count, mut versions) = (0, self.versions()?);
        for item in self.finished()? {
            let item = item?;
            let is_discarded = match self.state(item.number).is_listed {
                true => self.is_rerun(&item, &mut versions)?,
                false => self.options.prunes || self.reruns_all(),
            };
            if is_discarded {
                fs::remove_file(self.output_path(item.number))?;
                count += 1;
            }
        }
        drop(versions);
        self.prepare_run()?;
        self.record_code()?;
        Ok(count)
    }

    /// Passes the command line of each item that a run would start to `visit`. Writes nothing, and
    /// `dir` need not exist.
    ///
    /// # Errors
    /// Same as [`Manifest::open`]. Also fails if `visit` does, or an item lacks a column.
    pub fn preview(
        dir: &Path,
        template: &Template,
        items: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
        options: ResumeOptions,
        visit: &mut dyn FnMut(&[Vec<u8>]) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut manifest, _) = Self::read(dir, template, options)?;
        let mut versions = manifest.versions()?;
        manifest.match_items(items, &mut |manifest, item| {
            if manifest.state(item.number).has_output && !manifest.is_rerun(item, &mut versions)? {
                return Ok(());
            }
            visit(
                &manifest
                    .template()
                    .expand(&item.bytes(), item.number)
                    .map_err(io::Error::other)?,
            )
        })
    }

    fn is_rerun(&self, item: &Item, versions: &mut Versions) -> io::Result<bool> {
        Ok(self.reruns_all() || self.has_changed(item, versions)?)
    }

    fn has_changed(&self, item: &Item, versions: &mut Versions) -> io::Result<bool> {
        let names = self.template().file_names(&item.bytes());
        versions.has_changed(
            item.number,
            &names,
            &self.output_path(item.number),
            self.options.are_files,
        )
    }
}
