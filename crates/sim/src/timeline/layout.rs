//! Layout of the timeline's lanes and bars.

use std::collections::BTreeMap;

use kontiki_types::CollectBTree;

use crate::history::History;

pub(super) const BAR_HEIGHT: u32 = 21;
const ROW: u32 = BAR_HEIGHT + 6;
/// The left margin, for client names.
const LEFT: u32 = 84;
/// The minimum distance between two invocations or responses.
const STEP: u32 = 12;
/// The approximate width of a label character.
const CHARACTER: u32 = 8;

pub(super) struct Layout {
    pub(super) lanes: Vec<Lane>,
    pub(super) bars: Vec<Bar>,
    /// The axis labels: x position and time.
    pub(super) ticks: Vec<(u32, u64)>,
    /// The x position of the unexplained reply.
    pub(super) until: u32,
    pub(super) width: u32,
    pub(super) height: u32,
}

pub(super) struct Lane {
    pub(super) client: u64,
    pub(super) y: u32,
    pub(super) height: u32,
}

pub(super) struct Bar {
    pub(super) index: usize,
    pub(super) label: String,
    pub(super) x: u32,
    pub(super) y: u32,
    pub(super) width: u32,
    /// Whether the operation has no response within the page.
    pub(super) open: bool,
}

/// A bar whose lane, row and start are assigned.
struct StartedBar {
    client: u64,
    row: u32,
    x: u32,
    /// The x position of the end of its label.
    end: u32,
    label: String,
}

impl Layout {
    pub(super) fn new(
        history: &History,
        drawn: &[usize],
        until: u64,
        label: impl Fn(usize) -> String,
    ) -> Self {
        // On equal timestamps, invocations sort first, as in the search.
        let mut events = Vec::new();
        for &index in drawn {
            let operation = &history.operations[index];
            events.push((operation.call, false, index));
            if let Some(at) = operation.returned().filter(|&at| at <= until) {
                events.push((at, true, index));
            }
        }
        events.sort_unstable();
        let mut x = LEFT;
        let mut started: BTreeMap<usize, StartedBar> = BTreeMap::new();
        let mut ended: BTreeMap<usize, u32> = BTreeMap::new();
        // The x position from which each of a client's rows is free, or `None` while it is
        // occupied.
        let mut rows: BTreeMap<u64, Vec<Option<u32>>> = BTreeMap::new();
        let mut ticks: Vec<(u32, u64)> = Vec::new();
        for (at, is_return, index) in events {
            x += STEP;
            let client = history.operations[index].client;
            let rows = rows.entry(client).or_default();
            if is_return {
                let started = &started[&index];
                x = x.max(started.end);
                rows[started.row as usize] = Some(x + 6);
                ended.insert(index, x);
            } else {
                let row = rows.iter().position(Option::is_some).unwrap_or_else(|| {
                    rows.push(Some(0));
                    rows.len() - 1
                });
                x = x.max(rows[row].take().unwrap_or(0));
                let label = label(index);
                let end = x + 14 + label.chars().count() as u32 * CHARACTER;
                started.insert(index, StartedBar { client, row: row as u32, x, end, label });
            }
            if ticks.last().is_none_or(|last| x >= last.0 + 80) {
                ticks.push((x, at));
            }
        }
        let until = x;
        let open = |(index, started): (&usize, &StartedBar)| match ended.contains_key(index) {
            true => 0,
            false => started.end,
        };
        let width = started.iter().map(open).max().unwrap_or(0).max(until) + 24;

        let mut lanes = Vec::new();
        let mut y = 0;
        for (&client, rows) in &rows {
            let height = rows.len() as u32 * ROW + 6;
            lanes.push(Lane { client, y, height });
            y += height;
        }
        let tops: BTreeMap<u64, u32> =
            lanes.iter().map(|lane| (lane.client, lane.y)).collect_btree();
        let bars = started.into_iter().map(|(index, started)| {
            let end = ended.get(&index).copied();
            Bar {
                index,
                x: started.x,
                y: tops[&started.client] + 6 + started.row * ROW,
                width: end.unwrap_or(width - 6) - started.x,
                open: end.is_none(),
                label: started.label,
            }
        });
        Self { bars: bars.collect(), lanes, ticks, until, width, height: y + 24 }
    }
}
