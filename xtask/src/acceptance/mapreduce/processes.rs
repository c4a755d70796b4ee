//! MapReduce items backed by multi-process integration tests.

use anyhow::Result;

use crate::acceptance::runners::process_test;
use crate::acceptance::{Context, Measurements, require_programs};

pub(super) fn words(context: &Context) -> Result<Measurements> {
    require_programs(&["python3"])?;
    process_test::run(context, &["mr::words"])
}

pub(super) fn labs(context: &Context) -> Result<Measurements> {
    process_test::run(context, &["mr::labs"])
}

pub(super) fn kills(context: &Context) -> Result<Measurements> {
    process_test::run(context, &["mr::kills"])
}

pub(super) fn costs(context: &Context) -> Result<Measurements> {
    process_test::run(context, &["mr::slowdown"])
}

pub(super) fn damage(context: &Context) -> Result<Measurements> {
    process_test::run(context, &["mr::corruption"])
}

pub(super) fn streaming(context: &Context) -> Result<Measurements> {
    require_programs(&["python3", "awk"])?;
    process_test::run(context, &["mr::streaming"])
}

pub(super) fn machines(context: &Context) -> Result<Measurements> {
    process_test::run(context, &["mr::machines"])
}
