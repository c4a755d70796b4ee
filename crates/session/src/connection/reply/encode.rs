//! Encoding of the state machine's replies as RESP2 or RESP3.

use core::fmt::NumBuffer;

use bytes::BytesMut;
use kontiki_commands::command::{format_double, whole_double};
use kontiki_resp::{Encoder, Protocol};
use kontiki_values::Reply;

/// Appends `reply` to `out`.
#[inline(always)]
pub fn reply(reply: &Reply, protocol: Protocol, out: &mut BytesMut) {
    put(reply, &mut Encoder::new(out, protocol));
}

#[inline(always)]
fn put(reply: &Reply, out: &mut Encoder<'_, BytesMut>) {
    // The most common replies avoid the recursive function, which cannot be inlined.
    match reply {
        Reply::Ok => out.ok(),
        Reply::Bulk(bytes) => out.bulk(bytes),
        _ => put_any(reply, out),
    }
}

#[inline(never)]
fn put_any(reply: &Reply, out: &mut Encoder<'_, BytesMut>) {
    match reply {
        Reply::Ok => out.ok(),
        Reply::Simple(text) => out.simple(text),
        Reply::Status(text) => out.simple(&String::from_utf8_lossy(text)),
        Reply::Nil => out.null(),
        Reply::NilArray => out.null_array(),
        Reply::Integer(number) => out.integer(*number),
        Reply::Bulk(bytes) => out.bulk(bytes),
        Reply::Verbatim(bytes) => out.verbatim(*b"txt", bytes),
        Reply::Array(items) => {
            out.array(items.len());
            for item in items {
                put(item, out);
            }
        }
        Reply::Set(items) => {
            out.set(items.len());
            for item in items {
                put(item, out);
            }
        }
        Reply::Map(pairs) => {
            out.map(pairs.len());
            for (key, value) in pairs {
                put(key, out);
                put(value, out);
            }
        }
        Reply::Pairs(pairs) if out.protocol() == Protocol::Resp2 => {
            out.array(2 * pairs.len());
            for (first, second) in pairs {
                put(first, out);
                put(second, out);
            }
        }
        Reply::Keyed(pairs) if out.protocol() == Protocol::Resp3 => {
            out.map(pairs.len());
            for (name, value) in pairs {
                put(name, out);
                put(value, out);
            }
        }
        Reply::Pairs(pairs) | Reply::Keyed(pairs) => {
            out.array(pairs.len());
            for (first, second) in pairs {
                out.array(2);
                put(first, out);
                put(second, out);
            }
        }
        Reply::Double(number) => match whole_double(*number) {
            Some(integer) => out.digits(integer.format_into(&mut NumBuffer::new())),
            None => out.digits(&format_double(*number)),
        },
        Reply::Boolean(false) if out.protocol() == Protocol::Resp2 => out.null(),
        Reply::Boolean(value) => out.boolean(*value),
        Reply::Decimal(digits) => out.digits(&String::from_utf8_lossy(digits)),
        Reply::BigNumber(digits) => out.big_number(digits),
        Reply::Error(line) => out.error(line),
    }
}
