//! Legacy names from released versions that settings still accept.

/// Log targets that have moved: the old module path, and the current one.
pub(crate) const MOVED_LOG_TARGETS: &[(&str, &str)] = &[
    ("kontiki::commands", "kontiki_bulk"),
    ("kontiki::commands::backup", "kontiki_bulk::backup"),
    ("kontiki::commands::backup::archive", "kontiki_bulk::backup::archive"),
    ("kontiki::commands::backup::bootstrap", "kontiki_bulk::backup::bootstrap"),
    ("kontiki::renewal", "kontiki::commands::reload"),
    ("kontiki_apply::opening", "kontiki_apply::startup"),
    ("kontiki_mapreduce::journal", "kontiki_mapreduce::coordinator::journal"),
    ("kontiki_mapreduce::journal::store", "kontiki_mapreduce::coordinator::journal::store"),
    ("kontiki_node::apply", "kontiki_node::pipeline::apply"),
    ("kontiki_node::certificates", "kontiki_node::observe::certificates"),
    ("kontiki_node::descriptors", "kontiki_node::config::descriptors"),
    ("kontiki_node::event_loop", "kontiki_node::pipeline::event_loop"),
    ("kontiki_node::event_setting", "kontiki_node::redis::notify_setting"),
    ("kontiki_node::founding", "kontiki_node::cluster::bootstrap"),
    ("kontiki_node::http", "kontiki_node::observe::http"),
    ("kontiki_node::log_writer", "kontiki_node::pipeline::log_writer"),
    ("kontiki_node::lost", "kontiki_node::cluster::state_recovery"),
    ("kontiki_node::moving", "kontiki_node::cluster::migration"),
    ("kontiki_node::moving::stops", "kontiki_node::cluster::migration::breakpoints"),
    ("kontiki_node::patience", "kontiki_node::runtime::backoff"),
    ("kontiki_node::persist", "kontiki_node::pipeline::persist"),
    ("kontiki_node::placing", "kontiki_node::cluster::placement"),
    ("kontiki_node::priority", "kontiki_node::runtime::priority"),
    ("kontiki_node::registry", "kontiki_node::clients::registry"),
    ("kontiki_node::reports", "kontiki_node::observe::event_log"),
    ("kontiki_node::resp", "kontiki_node::redis::listener"),
    ("kontiki_node::rights", "kontiki_node::redis::acl_changes"),
    ("kontiki_node::script_trace", "kontiki_node::pipeline::script_trace"),
    ("kontiki_node::scripts", "kontiki_node::pipeline::script_threads"),
    ("kontiki_node::scrub", "kontiki_node::pipeline::scrub"),
    ("kontiki_node::space", "kontiki_node::pipeline::disk_full"),
    ("kontiki_node::starting", "kontiki_node::observe::startup_timing"),
    ("kontiki_node::states", "kontiki_node::pipeline::engine"),
    ("kontiki_node::subscribers", "kontiki_node::redis::subscribers"),
];

/// Settings by their old and their current name. The old one works as a flag, in files and in the environment.
pub(crate) const RENAMED_SETTINGS: [(&str, &str); 1] = [("level-max", "cluster-version-max")];
