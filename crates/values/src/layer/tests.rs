use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::Slot;

use super::*;
use crate::page_key::PageKey;
use crate::position::ScanPosition;
use crate::{Row, hash64, layout};

/// Returns row keys of every section, on both sides of the length that can be packed.
fn key(number: u64) -> Bytes {
    let name = format!("{{a}}{}{number}", "k".repeat((number % 7 * 50) as usize));
    let (name, incarnation) = (name.as_bytes(), number / 4 % 2);
    let page = PageKey { slot: Slot::of(name), generation: number % 3, page: number };
    match number % 4 {
        0 => layout::data(ScanPosition::of(name), incarnation, name).to_vec().into(),
        1 => layout::page(page, incarnation).to_vec().into(),
        2 => layout::expiry_key(0, number, page.slot, incarnation, name),
        _ => layout::script(name),
    }
}

#[test]
fn matches_ordered_map_through_rollbacks() {
    let (mut layer, mut model) = (Layer::default(), BTreeMap::<Bytes, Option<Row>>::new());
    let mut draws = (0..).map(|seed| hash64(seed, b""));
    let mut below = |end: u64| draws.next().unwrap() % end;
    for _ in 0..400 {
        let saved = (below(4) == 0).then(|| model.clone());
        layer.begin();
        let mut number = 0;
        for _ in 0..below(30) {
            number = if below(4) == 0 { number } else { below(6000) };
            let key = key(number);
            let row = (below(5) > 0).then(|| vec![7; below(8) as usize * 90].into());
            let old = layer.insert(layer.hasher.of_row(&key), KeyedRow::new(&key, row.clone()));
            assert_eq!(old.map(|old| old.to_row()), model.insert(key, row));
        }
        let (from, to) = (key(below(6000)), key(below(6000)));
        layer.sort(&from, &to, if below(20) == 0 { 2 } else { usize::MAX });
        let expected = model.range(from.clone()..to.clone().max(from.clone()));
        assert!(layer.range(&from, &to).map(KeyedRow::key).eq(expected.map(|(key, _)| key)));
        match saved {
            Some(saved) => (model, ()) = (saved, layer.roll_back()),
            None => layer.release(),
        }
    }
    assert!(layer.len() > 2 * CHUNK_ROWS);
    assert_eq!(layer.bytes(), layer.iter().map(cost).sum::<usize>());
    for key in (0..6000).map(key) {
        let found = layer.find(layer.hasher.of_row(&key), &key);
        assert_eq!(found.map(KeyedRow::to_row).as_ref(), model.get(&key));
    }
    assert!(layer.sorted().map(KeyedRow::to_pair).eq(model));
}
