//! Paginated and partitioned reads of point-in-time key views.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_commands::KeyRow;
use kontiki_commands::command::strings::Set;
use kontiki_kv::KeyView;
use kontiki_types::{LogTime, Slot};
use kontiki_values::Store;

use crate::support::group::{Group, Write};

fn view(group: &Group) -> KeyView<<kontiki_values::MemStore as Store>::View> {
    let store_view = group.machine.store().view().unwrap();
    KeyView::open(store_view, group.machine.applied()).unwrap()
}

/// Reads all parts in pages of about `bytes_max` bytes, and checks that each key appears once.
fn read(
    view: &KeyView<<kontiki_values::MemStore as Store>::View>,
    prefix: &str,
    parts: u32,
    bytes_max: u64,
) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let cuts = view.cuts(prefix.as_bytes(), parts);
    assert!(cuts.is_sorted_by(|a, b| a < b) && cuts.len() <= parts as usize + 1, "{cuts:?}");
    for part in cuts.windows(2) {
        let mut after = None;
        loop {
            let last = after.as_deref();
            let page = view.page(prefix.as_bytes(), part[0], part[1], last, bytes_max).unwrap();
            for KeyRow { key, value, .. } in page.rows {
                let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                assert_eq!(found.insert(text(&key), text(&value)), None, "{key:?} came twice");
            }
            after = page.last;
            if after.is_none() {
                break;
            }
        }
    }
    found
}

#[test]
fn parts_cover_each_key_once() {
    let mut group = Group::new();
    let mut expected = BTreeMap::new();
    for number in 0..700 {
        // Use many slots, one of them with many keys.
        let tag = if number % 3 == 0 { "{one}" } else { "" };
        let prefix = if number % 7 == 0 { "b/" } else { "a/" };
        let (key, value) = (format!("{prefix}{tag}{number}"), format!("value-{number}"));
        group.run(&format!("SET {key} {value}"));
        expected.insert(key, value);
    }
    let view = view(&group);
    assert_eq!(view.applied(), group.machine.applied());
    assert_eq!(view.keys(), 700);
    for number in 0..700 {
        group.run(&format!("SET a/{number} changed"));
        group.run(&format!("DEL b/{{one}}{number}"));
    }
    group.run("FLUSHALL");
    group.run("SET a/new key");
    for prefix in ["", "a/", "b/", "a/{one}", "b/{one}1", "c"] {
        let mut matching = expected.clone();
        matching.retain(|key, _| key.starts_with(prefix));
        for (parts, bytes_max) in [(1, 1), (1, 1 << 20), (4, 100), (100, 1), (1000, 1000)] {
            assert!(read(&view, prefix, parts, bytes_max) == matching, "{prefix} {parts}");
        }
    }
}

// The rows of a migrated slot remain until they are garbage collected. They must be hidden, because
// another group owns the keys.
#[test]
fn unserved_slots_are_hidden() {
    let mut group = Group::new();
    for number in 0..300 {
        group.run(&format!("SET {number} {number}"));
    }
    let is_served = |slot: Slot| slot.get() % 3 != 1;
    let view = view(&group).only(is_served);
    let served = (0..300).map(|number| number.to_string());
    let served = served.filter(|key| is_served(Slot::of(key.as_bytes())));
    let expected: BTreeMap<_, _> = served.map(|key| (key.clone(), key)).collect();
    assert_eq!(view.keys(), expected.len() as u64);
    for (parts, bytes_max) in [(1, 1), (1, 1 << 20), (16, 100)] {
        assert!(read(&view, "", parts, bytes_max) == expected, "{parts}");
    }
}

#[test]
fn parts_are_balanced_within_slot() {
    let mut group = Group::new();
    for number in 0..4000 {
        group.run(&format!("SET {{t}}{number} v"));
    }
    let view = view(&group);
    for prefix in ["", "{t}"] {
        let cuts = view.cuts(prefix.as_bytes(), 8);
        let sizes: Vec<usize> = cuts
            .windows(2)
            .map(|part| {
                let page = view.page(b"", part[0], part[1], None, u64::MAX).unwrap();
                page.rows.len()
            })
            .collect();
        assert!(
            sizes.len() == 8 && sizes.iter().all(|size| (350..650).contains(size)),
            "{sizes:?}"
        );
    }
}

#[test]
fn expired_and_flushed_keys_are_hidden() {
    let mut group = Group::new();
    group.run("SET flushed v");
    group.run("FLUSHALL");
    group.run("SET stays v");
    group.run("SET goes v PX 500");
    assert_eq!(read(&view(&group), "", 1, 1000).len(), 2);
    let page = view(&group).page(b"", 0, u64::MAX, None, u64::MAX).unwrap();
    let expires: BTreeMap<_, _> = page.rows.iter().map(|row| (&row.key[..], row.expires)).collect();
    assert_eq!(expires[&b"stays"[..]], None);
    assert_eq!(expires[&b"goes"[..]], Some(LogTime(group.machine.log_time().0 + 500)));
    group.tick(1000);
    let found = read(&view(&group), "", 3, 1000);
    assert_eq!(found.keys().collect::<Vec<_>>(), ["stays"]);
    // An empty machine has an empty view.
    assert_eq!(read(&view(&Group::new()), "", 3, 1000).len(), 0);
}

#[test]
fn cursor_like_key_is_escaped() {
    let mut group = Group::new();
    for number in 0..20 {
        let key = [&b"\xffdb\xfe\xfd\x12"[..], format!("some key {number}").as_bytes()].concat();
        let slot = Slot::of(&key);
        let set = Set::new(key.into(), "v".into()).into();
        group.write(Write::from_command(1, number + 1, slot, &set).proposal());
    }
    let (view, mut keys, mut after) = (view(&group), BTreeSet::new(), None);
    for _ in 0..20 {
        let page = view.page(b"", 0, u64::MAX, after.as_deref(), 1).unwrap();
        keys.extend(page.rows.into_iter().map(|row| row.key));
        after = page.last;
    }
    assert_eq!((keys.len(), after), (20, None));
}
