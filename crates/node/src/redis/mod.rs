//! The Redis protocol front end.

pub(crate) mod config_command;
pub(crate) mod control_message;
pub(crate) mod host;
pub(crate) mod listener;
pub(crate) mod loading;
mod monitoring;
pub(crate) mod notify_setting;
pub(crate) mod output;
mod rdb_download;
pub(crate) mod release_0_6;
pub(crate) mod session;
pub(crate) mod stream;
pub(crate) mod subscribers;
