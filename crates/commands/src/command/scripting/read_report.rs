//! The report of the keys that a script has read, for client-side caching.
//!
//! The released commands have no field for it. So the request wraps the script's encoded user, under
//! a name that no user can have, and the report wraps the reply, in a shape that no command returns.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::codec::{Field, Reader};
use kontiki_values::Reply;

use super::functions::Fcall;
use super::scripts::Eval;
use crate::command::Parsed;

const MARKER: Bytes = Bytes::from_static(b"report reads");

/// Makes a script or function call report its reads. Returns `false` for any other command.
pub fn request(command: &mut Parsed) -> bool {
    let wrap = |user: &Option<Bytes>| {
        let mut bytes = Vec::new();
        (MARKER, Vec::from_iter(user.clone())).put(&mut bytes);
        Some(Bytes::from(bytes))
    };
    let wrapped: Parsed = match (command.data::<Eval>(), command.data::<Fcall>()) {
        (Some(script), _) => Eval { user: wrap(&script.user), ..script.clone() }.into(),
        (_, Some(call)) => Fcall { user: wrap(&call.user), ..call.clone() }.into(),
        _ => return false,
    };
    *command = wrapped.with_no_touch(command.is_no_touch());
    true
}

/// Splits a script's `user` field into the encoded user, and whether a report is requested.
pub fn split_request(field: &Bytes) -> (Option<Bytes>, bool) {
    let mut reader = Reader::new(field);
    if Bytes::take(&mut reader).is_ok_and(|name| name == MARKER)
        && let Ok(mut user) = Vec::<Bytes>::take(&mut reader)
    {
        return (user.pop(), true);
    }
    (Some(field.clone()), false)
}

/// Attaches the report to a reply. An error gets none, since gateways act on some.
pub fn attach(reply: Reply, keys: BTreeSet<Bytes>) -> Reply {
    match reply {
        Reply::Error(_) => reply,
        _ => Reply::Keyed(vec![(Reply::Set(keys.into_iter().map(Reply::Bulk).collect()), reply)]),
    }
}

/// Removes the report from a reply, if it has one, and returns its keys in order.
pub fn detach(reply: &mut Reply) -> Option<Vec<Bytes>> {
    let Reply::Keyed(pairs) = reply else { return None };
    let [(Reply::Set(keys), inner)] = &mut pairs[..] else { return None };
    let name = |key: Reply| if let Reply::Bulk(name) = key { Some(name) } else { None };
    let keys = keys.drain(..).filter_map(name).collect();
    *reply = std::mem::replace(inner, Reply::Nil);
    Some(keys)
}
