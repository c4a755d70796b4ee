//! The cluster-wide settings in this node's configuration.

use std::sync::Arc;

use kontiki_commands::command::settings::{Setting, SettingValues};
use kontiki_types::CollectBTree;
use tokio::sync::watch;

use crate::audit::Actor;
use crate::config::settings::Settings;
use crate::input::Input;
use crate::shared::LocalNode;

/// Returns the values that the configuration sets.
pub(crate) fn values(settings: &Settings, replicas: Option<usize>) -> SettingValues {
    let values = [
        (Setting::MaxMemory, settings.maxmemory),
        (Setting::MaxMemoryPolicy, settings.maxmemory_policy.map(|it| it.number().into())),
        (Setting::NotifyKeyspaceEvents, settings.notify_keyspace_events.map(|it| it.bits().into())),
        (Setting::Replicas, replicas.map(|it| it as u64)),
    ];
    values.into_iter().filter_map(|(setting, value)| Some((setting, value?))).collect_btree()
}

/// Passes each reload of `replicas` to the driver.
pub(crate) async fn feed_driver(
    node: Arc<LocalNode>,
    settings: Settings,
    mut replicas: watch::Receiver<Option<usize>>,
) {
    while replicas.changed().await.is_ok() {
        let replicas = *replicas.borrow_and_update();
        node.audit.record(Actor::Node, &["reload", "replicas", &replicas.unwrap_or(0).to_string()]);
        node.events.send(Input::SettingFiles(values(&settings, replicas)));
    }
}
