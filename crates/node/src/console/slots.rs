//! The snapshots of the keyspace's load: slots with their owners and migrations, and hot keys.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_console::ApiError;
use kontiki_routing::FIRST_GROUP;
use kontiki_shard::{Move, Phase};
use kontiki_types::{IndirectSort, SLOTS, Slot};
use serde_json::{Value, json};

use super::gather::Gathered;
use super::viewer::View;
use crate::cluster::reshard;
use crate::report::escape::unescape;
use crate::report::{HotKeysReport, Query, SlotsReport};

/// The time to wait for the controller, which only the migrations need.
const CONTROLLER_TIMEOUT: Duration = Duration::from_millis(750);

const HOT_KEYS_MAX: usize = 20;

pub(super) async fn slots(view: View) -> Result<Value, ApiError> {
    let routing = view.node.local.routing_table();
    let controller =
        tokio::time::timeout(CONTROLLER_TIMEOUT, reshard::read_overview(&view.node.local));
    let (controller, reports) = tokio::join!(controller, view.gather::<SlotsReport>(Query::Slots));
    let (controller, Gathered { parts, missing }) = (controller.ok().and_then(Result::ok), reports);

    let configuration = controller.as_ref().map(|it| &it.configuration);
    let ranges: Vec<(u16, u16, Option<u32>)> =
        match configuration.or(routing.configuration.as_deref()) {
            Some(it) => it
                .runs()
                .map(|(first, last, owner)| (first.get(), last.get(), owner.map(|it| it.0)))
                .collect(),
            None => vec![(0, SLOTS - 1, Some(FIRST_GROUP.0))],
        };
    let mut heat = BTreeMap::<u16, f64>::new();
    for (slot, rate) in parts.iter().flat_map(|part| &part.report.heat) {
        *heat.entry(*slot).or_default() += f64::from(*rate);
    }
    let describe = |migration: &Move| {
        let mut sources = parts.iter().flat_map(|part| &part.report.sources);
        let source = sources.find(|(id, ..)| *id == migration.tag.id.0);
        let ranges = migration.slots.ranges().map(|(first, last)| (first.get(), last.get()));
        json!({
            "id": migration.tag.id.0,
            "from": migration.from.map(|group| group.id.0),
            "to": migration.to.id.0,
            "ranges": ranges.collect::<Vec<_>>(),
            "stage": match migration.phase {
                Phase::Planned => source.map_or("planned", |(_, stage, _)| stage),
                Phase::Committed => "committed",
                Phase::Cancelled { .. } => "cancelled",
            },
            "sent_bytes": source.map(|(.., bytes)| bytes),
        })
    };
    let migrations: Option<Vec<Value>> = match &controller {
        Some(controller) => Some(controller.migrations.iter().map(describe).collect()),
        None => (!routing.is_sharded()).then(Vec::new),
    };
    let heat = heat.into_iter().map(|(slot, rate)| (slot, (rate * 100.0).round() / 100.0));
    Ok(json!({
        "ranges": ranges,
        "heat": heat.collect::<Vec<_>>(),
        "migrations": migrations,
        "missing": missing,
    }))
}

pub(super) async fn hot_keys(view: View) -> Result<Value, ApiError> {
    view.viewer.require_admin()?;
    let Gathered { parts, missing } = view.gather::<HotKeysReport>(Query::HotKeys).await;
    let mut rates = BTreeMap::<_, f64>::new();
    for (database, slot, name, rate) in parts.into_iter().flat_map(|part| part.report) {
        *rates.entry((database, slot, name)).or_default() += rate;
    }
    let mut rates: Vec<_> = rates.into_iter().collect();
    rates.retain(|((.., name), _)| view.viewer.may_see(&unescape(name).into()));
    rates.sort_indirect_by(|left, right| right.1.total_cmp(&left.1));
    let routing = view.node.local.routing_table();
    let keys = rates.into_iter().take(HOT_KEYS_MAX).map(|((database, slot, name), rate)| {
        let group = Slot::new(slot).and_then(|slot| routing.owner(slot)).map(|group| group.0);
        json!({ "database": database, "name": name, "slot": slot, "group": group, "rate": rate })
    });
    Ok(json!({ "keys": keys.collect::<Vec<_>>(), "missing": missing }))
}
