//! `CONFIG GET` and `CONFIG SET`: Redis-compatible settings and their values on this node.
//!
//! Few settings can be changed at runtime, and some are accepted but have no effect. For any other
//! setting, `CONFIG SET` accepts its current value, since many programs set values at startup.

mod inert;
mod setting;

use bytes::Bytes;
use kontiki_commands::EventFlags;
use kontiki_commands::command::glob;
use kontiki_commands::command::settings::{Setting as ClusterWide, SettingValues};
use kontiki_kv::Policy;
use kontiki_replica::EffectiveSettings;
use kontiki_session::host::{PipelineOrder, PubSub};
use kontiki_shard::NODES_PER_GROUP_MAX;
use kontiki_types::{ClusterVersion, CollectBTree, DATABASES, IndirectSort};

use crate::metrics::slow_log::SLOWLOG_LEN_MAX;
use crate::redis::release_0_6;
use crate::shared::Shared;
use setting::{Change, Set, Setting, SettingEffect, ValueType};

/// An unbounded integer.
const NUMBER: ValueType = ValueType::Number(i64::MIN, i64::MAX);

/// Returns all settings, sorted by name.
fn settings(node: &Shared) -> Vec<Setting> {
    let mut settings = inert::settings(node);
    settings.extend(immutable_settings(node));
    settings.extend(mutable_settings(node));
    settings.extend(cluster_wide_settings(node));
    settings.sort_indirect_by_key(|setting| setting.name);
    settings
}

/// Returns the immutable settings.
fn immutable_settings(node: &Shared) -> Vec<Setting> {
    let setting = |name, value: &str, form| Setting {
        name,
        value: value.to_owned(),
        value_type: form,
        effect: SettingEffect::Immutable,
    };
    let request_bytes_max = node.local.settings.request_limits().request_bytes_max.to_string();
    let is_cluster = node.local.is_cluster_enabled();
    let tls_port = node.control.addresses.resp_tls.map_or(0, |tls| tls.port());
    vec![
        setting("appendfsync", "always", ValueType::Enum("everysec, always, no")),
        setting("appendonly", "yes", ValueType::Bool),
        setting("bind", &node.control.addresses.resp.ip().to_string(), ValueType::Text),
        Setting {
            effect: SettingEffect::ImmutableExcept("1073741824"),
            ..setting("client-query-buffer-limit", &request_bytes_max, ValueType::Memory)
        },
        setting("cluster-enabled", if is_cluster { "yes" } else { "no" }, ValueType::Bool),
        setting("daemonize", "no", ValueType::Bool),
        setting("databases", &DATABASES.to_string(), NUMBER),
        Setting {
            effect: SettingEffect::ImmutableExcept("1"),
            ..setting("io-threads", &node.local.settings.io_threads.to_string(), NUMBER)
        },
        setting("latency-tracking", "yes", ValueType::Bool),
        setting("latency-tracking-info-percentiles", "50 99 99.9", ValueType::Text),
        setting("maxmemory-clients", "0", ValueType::MemoryOrPercent),
        setting("min-replicas-max-lag", "10", NUMBER),
        setting("min-slaves-max-lag", "10", NUMBER),
        setting("port", &node.control.addresses.resp.port().to_string(), NUMBER),
        setting(
            "proto-max-bulk-len",
            &node.local.request_limit().bytes.to_string(),
            ValueType::Memory,
        ),
        setting("redis-mode", node.local.settings.redis_mode.name(), ValueType::Text),
        setting("replicaof", "", ValueType::Text),
        setting("slaveof", "", ValueType::Text),
        setting("tls-port", &tls_port.to_string(), NUMBER),
    ]
}

/// Returns the settings of the cluster record.
fn cluster_wide_settings(node: &Shared) -> [Setting; 4] {
    let setting = |setting: ClusterWide, value: String, value_type, convert| Setting {
        name: setting.name(),
        value,
        value_type,
        effect: SettingEffect::ClusterWide(setting, convert),
    };
    let EffectiveSettings { limit, events, replicas } = node.local.cluster_wide();
    let unsigned = |text: &str| Ok(text.parse().unwrap_or_default());
    [
        setting(ClusterWide::MaxMemory, limit.bytes.to_string(), ValueType::Memory, unsigned),
        setting(
            ClusterWide::MaxMemoryPolicy,
            limit.policy.name().to_owned(),
            ValueType::Enum(Policy::NAMES),
            |name| Ok(Policy::named(name).unwrap_or_default().number().into()),
        ),
        setting(ClusterWide::NotifyKeyspaceEvents, events.to_string(), ValueType::Text, |text| {
            let flags = EventFlags::parse(text).map(|flags| flags.bits().into());
            flags.ok_or_else(|| "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned())
        }),
        setting(
            ClusterWide::Replicas,
            replicas.unwrap_or(0).to_string(),
            ValueType::Number(0, NODES_PER_GROUP_MAX as i64),
            unsigned,
        ),
    ]
}

/// Returns the settings that can be changed at runtime, on this node.
fn mutable_settings(node: &Shared) -> Vec<Setting> {
    let setting = |name, value: String, form, set: Set| Setting {
        name,
        value,
        value_type: form,
        effect: SettingEffect::Set(set),
    };
    let slow = &node.local.metrics.slow;
    vec![
        setting(
            "client-output-buffer-limit",
            node.clients.limits().to_string(),
            ValueType::Text,
            |node, text| node.clients.update_limits(text),
        ),
        setting(
            "latency-monitor-threshold",
            slow.threshold().to_string(),
            ValueType::Number(0, i64::MAX),
            |node, millis| {
                node.local.metrics.slow.set_threshold(number(millis));
                Ok(())
            },
        ),
        setting(
            "maxclients",
            node.local.settings.maxclients().to_string(),
            ValueType::Number(1, 1_000_000),
            |node, max| {
                let max = usize::try_from(number(max)).unwrap_or(usize::MAX);
                node.local.settings.set_maxclients(max).map_err(|limit| {
                    let line = "the operating system allows too few open files for that, try with";
                    format!("{line} {limit}")
                })
            },
        ),
        setting(
            "slowlog-log-slower-than",
            slow.slower_than().to_string(),
            ValueType::Number(-1, i64::MAX),
            |node, micros| {
                node.local.metrics.slow.set_slower_than(number(micros));
                Ok(())
            },
        ),
        setting(
            "slowlog-max-len",
            slow.log_len_max().to_string(),
            ValueType::Number(0, SLOWLOG_LEN_MAX),
            |node, len| {
                node.local.metrics.slow.set_log_len_max(number(len));
                Ok(())
            },
        ),
        setting(
            "pipeline-order",
            node.local.settings.pipeline_order().name().to_owned(),
            ValueType::Enum("connection, slot"),
            |node, name| {
                let order = PipelineOrder::from_name(name).unwrap_or_default();
                node.local.settings.set_pipeline_order(order);
                Ok(())
            },
        ),
        setting(
            "tcp-keepalive",
            node.local.settings.tcp_keepalive().as_secs().to_string(),
            ValueType::Number(0, i32::MAX as i64),
            |node, seconds| {
                node.local.settings.set_tcp_keepalive(number(seconds).unsigned_abs());
                Ok(())
            },
        ),
        setting(
            "timeout",
            node.local.settings.idle_timeout().as_secs().to_string(),
            ValueType::Number(0, i32::MAX as i64),
            |node, seconds| {
                node.local.settings.set_idle_timeout(number(seconds).unsigned_abs());
                // Idle connections must recompute their deadlines.
                node.local.registry.wake_all();
                Ok(())
            },
        ),
        setting(
            "tracking-table-max-keys",
            node.clients.pubsub.tracking().keys_max.to_string(),
            ValueType::Number(0, i64::MAX),
            |node, max| {
                let max = usize::try_from(number(max)).unwrap_or(usize::MAX);
                node.with_tracking(&mut |tracking| tracking.set_keys_max(max));
                Ok(())
            },
        ),
    ]
}

/// Parses an already validated numeric value.
fn number(text: &str) -> i64 {
    text.parse().unwrap_or_default()
}

/// Returns the settings whose names match any of the patterns.
pub(crate) fn get(node: &Shared, patterns: &[Bytes]) -> Vec<(String, String)> {
    let patterns: Vec<Vec<u8>> =
        patterns.iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
    let is_wanted = |setting: &Setting| {
        patterns.iter().any(|pattern| glob::matches(pattern, setting.name.as_bytes()))
    };
    let wanted = settings(node).into_iter().filter(is_wanted);
    wanted.map(|setting| (setting.name.to_owned(), setting.value)).collect()
}

/// Returns the values for the cluster record, if all changes are valid and the store can have one.
pub(crate) fn cluster_wide_changes(node: &Shared, changes: &[(String, Bytes)]) -> SettingValues {
    let planned = plan(node, changes).ok().filter(|_| has_record(node));
    planned.iter().flatten().filter_map(|(_, change)| change.cluster_wide()).collect_btree()
}

fn has_record(node: &Shared) -> bool {
    node.local.routing_table().cluster_version() >= ClusterVersion::SEVENTH
}

fn failure(name: &str, reason: &str) -> String {
    format!("CONFIG SET failed (possibly related to argument '{name}') - {reason}")
}

/// Validates the changes, and returns those that have an effect.
fn plan<'a>(
    node: &Shared,
    changes: &'a [(String, Bytes)],
) -> Result<Vec<(&'a String, Change)>, String> {
    let settings = settings(node);
    let find = |name: &str| settings.iter().find(|setting| setting.name == name);
    // Validate all names, then all values, before changing anything.
    for (index, (name, _)) in changes.iter().enumerate() {
        if find(name).is_none() {
            let line = "Unknown option or number of arguments for CONFIG SET";
            return Err(format!("{line} - '{name}'"));
        }
        if changes[..index].iter().any(|(earlier, _)| earlier == name) {
            return Err(failure(name, "duplicate parameter"));
        }
    }
    let mut planned = Vec::new();
    for (name, value) in changes {
        let Some(setting) = find(name) else { continue };
        match setting.change(&String::from_utf8_lossy(value)) {
            Ok(change) => planned.extend(change.map(|change| (name, change))),
            Err(reason) => return Err(failure(name, &reason)),
        }
    }
    Ok(planned)
}

/// Applies all of the changes that are not for the cluster record, or none of them.
///
/// # Errors
/// Returns the error text without the `ERR ` prefix.
pub(crate) fn set(node: &Shared, changes: &[(String, Bytes)]) -> Result<(), String> {
    let planned = plan(node, changes)?;
    // Apply the changes, and roll back the earlier ones if one fails.
    for (index, (name, change)) in planned.iter().enumerate() {
        if let Err(reason) = change.apply(node) {
            for (_, change) in &planned[..index] {
                change.roll_back(node)?;
            }
            return Err(failure(name, &reason));
        }
    }
    if !has_record(node) {
        let values = planned.iter().filter_map(|(_, change)| change.cluster_wide());
        release_0_6::set_settings(node, values.collect_btree());
    }
    Ok(())
}
