//! Reply comparison, ignoring the details that Redis leaves unspecified.

use bytes::Bytes;
use kontiki_commands::command::format_double;
use kontiki_resp::Reply;
use kontiki_types::IndirectSort;

use super::program::Command;

/// Converts a reply of the state machine to the form in which a RESP2 client receives it.
pub(super) fn to_resp2(reply: kontiki_values::Reply) -> Reply {
    use kontiki_values::Reply as Stored;
    let pair = |(first, second)| [to_resp2(first), to_resp2(second)];
    match reply {
        Stored::Ok => Reply::Simple(Bytes::from_static(b"OK")),
        Stored::Simple(text) => Reply::Simple(text.into()),
        Stored::Status(text) => Reply::Simple(text),
        Stored::Nil | Stored::NilArray | Stored::Boolean(false) => Reply::Null,
        Stored::Boolean(true) => Reply::Integer(1),
        Stored::Integer(number) => Reply::Integer(number),
        Stored::Double(number) => Reply::Bulk(format_double(number).into()),
        Stored::Bulk(text)
        | Stored::Decimal(text)
        | Stored::BigNumber(text)
        | Stored::Verbatim(text) => Reply::Bulk(text),
        Stored::Array(items) | Stored::Set(items) => {
            Reply::Array(items.into_iter().map(to_resp2).collect())
        }
        Stored::Map(pairs) | Stored::Pairs(pairs) => {
            Reply::Array(pairs.into_iter().flat_map(pair).collect())
        }
        Stored::Keyed(pairs) => {
            Reply::Array(pairs.into_iter().map(|it| Reply::Array(pair(it).to_vec())).collect())
        }
        Stored::Error(line) => Reply::Error(line),
    }
}

/// Returns the canonical form of a command's reply. Two replies are equivalent if theirs are equal.
pub(super) fn canonical(command: &Command, reply: Reply) -> Reply {
    match (command.name(), reply) {
        (_, reply @ (Reply::Error(_) | Reply::Null)) => reply,
        // The model's clock stands still, so only the existence of a deadline is comparable.
        ("TTL" | "PTTL" | "EXPIRETIME" | "PEXPIRETIME", Reply::Integer(time)) => {
            Reply::Integer(time.min(0))
        }
        ("HTTL" | "HPTTL" | "HEXPIRETIME" | "HPEXPIRETIME", Reply::Array(times)) => {
            let ttl = Command::new(&["TTL"]);
            Reply::Array(times.into_iter().map(|time| canonical(&ttl, time)).collect())
        }
        // These results depend on the encoding, on idle times or on chance.
        ("DUMP" | "OBJECT" | "MEMORY" | "RANDOMKEY" | "PFDEBUG", _) => Reply::Integer(1),
        ("XINFO", _) if command.0[1] != "GROUPS" => Reply::Integer(1),
        (
            "SMEMBERS" | "SUNION" | "SINTER" | "SDIFF" | "SPOP" | "SRANDMEMBER" | "HKEYS" | "HVALS"
            | "HRANDFIELD" | "ZRANDMEMBER" | "KEYS",
            Reply::Array(items),
        ) => sorted(&items, 1),
        ("HGETALL", Reply::Array(items)) => sorted(&items, 2),
        (name @ ("SCAN" | "SSCAN" | "HSCAN" | "ZSCAN"), Reply::Array(parts)) => match &parts[..] {
            [cursor, Reply::Array(items)] => {
                let has_values = command.0.last().is_none_or(|word| word != "NOVALUES");
                let width = if matches!(name, "HSCAN" | "ZSCAN") && has_values { 2 } else { 1 };
                Reply::Array(vec![cursor.clone(), sorted(items, width)])
            }
            _ => Reply::Array(parts),
        },
        (_, reply) => reply,
    }
}

/// Sorts records of `width` items by their first item.
fn sorted(items: &[Reply], width: usize) -> Reply {
    let mut records: Vec<_> = items.chunks(width).collect();
    records.sort_indirect_by_key(|record| match &record[0] {
        Reply::Bulk(text) => text.clone(),
        _ => Bytes::new(),
    });
    Reply::Array(records.concat())
}

/// Formats a reply on one line, shortening long strings and arrays.
pub(super) fn format(reply: &Reply) -> String {
    const ITEMS_MAX: usize = 8;
    match reply {
        Reply::Null => "nil".to_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Simple(text) => text.escape_ascii().to_string(),
        Reply::Error(line) => format!("-{}", line.escape_ascii()),
        Reply::Bulk(text) => format!("\"{}\"", text[..text.len().min(40)].escape_ascii()),
        Reply::Array(items) => {
            let mut shown: Vec<_> = items.iter().take(ITEMS_MAX).map(format).collect();
            if items.len() > ITEMS_MAX {
                shown.push(format!("and {} more", items.len() - ITEMS_MAX));
            }
            format!("[{}]", shown.join(", "))
        }
        other => format!("{other:?}"),
    }
}
