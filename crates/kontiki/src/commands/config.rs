//! `kontiki config`: prints the default settings, or validates and prints the effective ones.

use anyhow::{Result, bail};
use kontiki_terminal::progress::print_stderr;

use crate::cli::ShowConfigArgs;
use crate::commands::node;
use crate::config::{Config, ConfigArgs, defaults_toml, effective_toml, unknown_variables};

pub(crate) fn run(args: &ShowConfigArgs) -> Result<()> {
    if args.defaults {
        print!("{}", defaults_toml());
        return Ok(());
    }
    for warning in unknown_variables(std::env::vars()) {
        print_stderr(format_args!("warning: {warning}"));
    }
    let config = Config::load(args.config.as_deref(), std::env::vars(), &ConfigArgs::default())?;
    let settings = node::settings(&config)?;
    if let Some(refusal) = settings.refusal() {
        bail!(refusal);
    }
    let management = node::management(&config, &settings)?;
    let mut effective = config;
    effective.audit_log = management.audit_log.or(effective.audit_log);
    effective.dir = Some(settings.dir);
    if settings.resp_plain {
        effective.listen = Some(settings.resp.to_string());
    }
    effective.listen_grpc = Some(settings.grpc.to_string());
    effective.listen_http = Some(settings.http.to_string());
    print!("{}", effective_toml(&effective));
    Ok(())
}
