//! The reference model of streams, consumer groups and pending entries.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_resp::Reply;
use kontiki_types::CollectBTree;

use super::{Answer, Store, Value, bulk_array, count, error, number, ok, text};

/// The sequence part of an entry id. The time part is always [`FIRST`], so ids do not depend on a
/// clock.
type Id = i64;

/// The time part of all ids, with its separator.
const FIRST: &str = "1-";

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Stream {
    entries: BTreeMap<Id, (Bytes, Bytes)>,
    /// The id of the next entry.
    next: Id,
    groups: BTreeMap<Bytes, Group>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Group {
    /// The first undelivered id.
    next: Id,
    /// The pending entries and their consumers.
    pending: BTreeMap<Id, Bytes>,
}

fn name(id: Id) -> Bytes {
    format!("{FIRST}{id}").into()
}

fn id(name: &Bytes) -> Id {
    number(name.strip_prefix(FIRST.as_bytes()).expect("an id that the workload generated"))
        .expect("an id")
}

impl Stream {
    fn entry(&self, id: Id) -> Reply {
        let fields = match self.entries.get(&id) {
            Some((field, value)) => bulk_array([field.clone(), value.clone()]),
            None => Reply::Null,
        };
        Reply::Array(vec![Reply::Bulk(name(id)), fields])
    }
}

impl Store {
    fn stream(&mut self, key: &Bytes, create: bool) -> Result<Option<&mut Stream>, Reply> {
        if create {
            let empty = || Value::Stream(Stream::default());
            self.keys.entry(key.clone()).or_insert_with(empty);
        }
        match self.keys.get_mut(key) {
            None => Ok(None),
            Some(Value::Stream(stream)) => Ok(Some(stream)),
            Some(_) => Err(error("WRONGTYPE")),
        }
    }

    fn group(&mut self, key: &Bytes, name: &Bytes) -> Result<(&mut Stream, Group), Reply> {
        let stream = self.stream(key, false)?.ok_or_else(|| error("NOGROUP"))?;
        let group = stream.groups.get(name).cloned().ok_or_else(|| error("NOGROUP"))?;
        Ok((stream, group))
    }

    pub(super) fn on_stream(&mut self, command: &str, arguments: &[Bytes]) -> Answer {
        Ok(match (command, arguments) {
            ("XADD", [key, _id, field, value]) => {
                let stream = self.stream(key, true)?.expect("the stream was created");
                let id = stream.next;
                stream.next += 1;
                stream.entries.insert(id, (field.clone(), value.clone()));
                Reply::Bulk(name(id))
            }
            ("XLEN", [key]) => {
                count(self.stream(key, false)?.map_or(0, |existing| existing.entries.len()))
            }
            ("XRANGE", [key, _, _]) => {
                let Some(stream) = self.stream(key, false)? else { return Ok(bulk_array([])) };
                Reply::Array(stream.entries.keys().map(|&id| stream.entry(id)).collect())
            }
            ("XDEL", [key, name]) => {
                let stream = self.stream(key, false)?;
                let deleted = stream.and_then(|stream| stream.entries.remove(&id(name)));
                count(deleted.iter().count())
            }
            ("XGROUP", [_create, key, group, _from_the_start, _make]) => {
                let stream = self.stream(key, true)?.expect("the stream was created");
                if stream.groups.contains_key(group) {
                    return Err(error("BUSYGROUP"));
                }
                stream.groups.insert(group.clone(), Group::default());
                ok()
            }
            ("XREADGROUP", [_, group, consumer, _, limit, .., key, _new]) => {
                let (stream, mut state) = self.group(key, group)?;
                let limit = number(limit).expect("a number") as usize;
                let ids: Vec<Id> =
                    stream.entries.range(state.next..).map(|(id, _)| *id).take(limit).collect();
                let Some(last) = ids.last() else { return Ok(Reply::Null) };
                state.next = last + 1;
                state.pending.extend(ids.iter().map(|id| (*id, consumer.clone())));
                stream.groups.insert(group.clone(), state);
                let entries = ids.iter().map(|id| stream.entry(*id)).collect();
                let key_entries = vec![Reply::Bulk(key.clone()), Reply::Array(entries)];
                Reply::Array(vec![Reply::Array(key_entries)])
            }
            ("XACK", [key, group, name]) => {
                let Some(stream) = self.stream(key, false)? else { return Ok(count(0)) };
                let group = stream.groups.get_mut(group);
                let deleted = group.and_then(|group| group.pending.remove(&id(name)));
                count(deleted.iter().count())
            }
            ("XAUTOCLAIM", [key, group, consumer, _idle, _from, _just_id]) => {
                let (stream, mut state) = self.group(key, group)?;
                let exists = |id: &Id| stream.entries.contains_key(id);
                let (claimed, deleted): (Vec<Id>, Vec<Id>) =
                    state.pending.keys().copied().partition(exists);
                state.pending = claimed.iter().map(|id| (*id, consumer.clone())).collect_btree();
                stream.groups.insert(group.clone(), state);
                let names = |ids: Vec<Id>| bulk_array(ids.into_iter().map(name));
                let end = Reply::Bulk(Bytes::from_static(b"0-0"));
                Reply::Array(vec![end, names(claimed), names(deleted)])
            }
            ("XPENDING", [key, group]) => {
                let pending = self.group(key, group)?.1.pending;
                let (Some((first, _)), Some((last, _))) =
                    (pending.first_key_value(), pending.last_key_value())
                else {
                    return Ok(Reply::Array(vec![count(0), Reply::Null, Reply::Null, Reply::Null]));
                };
                let mut per_consumer: BTreeMap<Bytes, i64> = BTreeMap::new();
                pending.values().for_each(|consumer_name| {
                    *per_consumer.entry(consumer_name.clone()).or_default() += 1
                });
                let per_consumer = per_consumer
                    .into_iter()
                    .map(|(consumer_name, count)| bulk_array([consumer_name, text(count)]));
                let ends = [first, last].map(|id| Reply::Bulk(name(*id)));
                let [first, last] = ends;
                Reply::Array(vec![
                    count(pending.len()),
                    first,
                    last,
                    Reply::Array(per_consumer.collect()),
                ])
            }
            _ => panic!("unsupported command {command}"),
        })
    }
}
