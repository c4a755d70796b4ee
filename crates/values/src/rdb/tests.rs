use std::path::Path;

use super::*;
use crate::checksum::hash64;

/// Returns payloads written by several versions of Redis.
fn payloads() -> Vec<Bytes> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../kv/tests/dumps");
    let mut paths: Vec<_> =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let texts = paths.iter().map(|path| std::fs::read_to_string(path).unwrap());
    let payload = |line: &str| {
        let (_, digits) = line.rsplit_once(' ')?;
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        Some((0..digits.len()).step_by(2).map(byte).collect())
    };
    texts.flat_map(|text| text.lines().filter_map(payload).collect::<Vec<Bytes>>()).collect()
}

fn read(body: &Bytes) -> Result<Value, BadBytes> {
    let mut reader = Reader::new(body.clone());
    let value_type = reader.byte()?;
    reader.value(value_type)
}

/// Checks that an accepted value can be stored and dumped again.
fn check(value: &Value) {
    if value.kind() != crate::Kind::String {
        assert_eq!(&Value::read(value.kind(), &value.to_bytes()).unwrap(), value);
    }
    let reopened = open(&dump(value).unwrap()).unwrap();
    let reopened = read(&reopened.rest()).unwrap();
    assert_eq!(reopened.kind(), value.kind());
}

#[test]
fn corrupt_payloads_do_not_panic() {
    const ROUNDS: u64 = 4_000;
    let payloads = payloads();
    let mut accepted = 0;
    for seed in 0..ROUNDS {
        let mut state = seed;
        let mut random = |bound: usize| {
            state = hash64(state, b"next");
            (state % bound as u64) as usize
        };
        let payload = &payloads[random(payloads.len())];
        let mut body = payload[..payload.len() - FOOTER_BYTES].to_vec();
        for _ in 0..random(4) {
            let at = random(body.len());
            match random(4) {
                0 => body.truncate(at.max(1)),
                1 => body[at] = [0, 0x7f, 0x80, 0xff][random(4)],
                2 => body[0] = random(29) as u8,
                _ => body[at] ^= 1 << random(8),
            }
        }
        if let Ok(value) = read(&body.into()) {
            check(&value);
            accepted += 1;
        }
    }
    assert!((ROUNDS / 10..ROUNDS).contains(&accepted), "{accepted}");
}

#[test]
fn rejects_wrong_checksum() {
    let payload = dump(&Value::String(Bytes::from_static(b"text"))).unwrap();
    assert!(open(&payload).is_some());
    for at in 0..payload.len() {
        assert!(open(&payload.slice(..at)).is_none());
        let mut corrupt = payload.to_vec();
        corrupt[at] ^= 1;
        assert!(open(&corrupt.into()).is_none());
    }
}

fn sealed(content: &[u8], version: u16) -> Bytes {
    let versioned = [content, &version.to_le_bytes()].concat();
    [&versioned[..], &crc64::checksum(&versioned).to_le_bytes()].concat().into()
}

#[test]
fn decodes_by_type_regardless_of_version() {
    let text = Value::String(Bytes::from_static(b"v"));
    for version in (1..=15).chain([80, 81]) {
        assert_eq!(value(&sealed(b"\x00\x01v", version)).unwrap(), text, "{version}");
        assert!(value(&sealed(b"\x40\x01v", version)).is_err(), "{version}");
    }
    // Metadata of one class, with one number.
    assert_eq!(value(&sealed(b"\xf3\x01meta\x02\x05\x00\x00\x01v", 13)).unwrap(), text);
}

#[test]
fn reads_every_encoding_of_field_deadlines() {
    let plain = value(&sealed(b"\x04\x01\x01f\x01v", 11)).unwrap();
    let list_pack =
        |time: u8| [&b"\x0f\x0f\0\0\0\x03\0\x81f\x02\x81v\x02"[..], &[time, 1, 0xff]].concat();
    for time in [0, 9] {
        let valkey_expiry = if time == 0 { -1_i64 } else { time.into() };
        // Type 22 has different layouts in Redis and in Valkey.
        let cases = [
            (12, [&[22, 1, time][..], b"\x01f\x01v"].concat()),
            (12, [&[23][..], &list_pack(time)].concat()),
            (12, [&[24][..], &7_u64.to_le_bytes(), &[1, time / 3], b"\x01f\x01v"].concat()),
            (12, [&[25][..], &[7; 8], &list_pack(time)].concat()),
            (80, [&b"\x16\x01\x01f\x01v"[..], &valkey_expiry.to_le_bytes()].concat()),
        ];
        for (version, content) in cases {
            let mut reader = open(&sealed(&content, version)).unwrap();
            match reader.payload().unwrap() {
                Decoded::Value(hash) if time == 0 => assert_eq!(hash, plain),
                Decoded::Value(hash) => {
                    assert_eq!(hash.field_expiry().last.0, 9, "type {}", content[0]);
                    assert_eq!(value(&dump(&hash).unwrap()).unwrap(), hash);
                }
                _ => panic!("type {} of version {version}, time {time}", content[0]),
            }
            assert!(reader.is_empty());
        }
    }
}

#[test]
fn accepts_any_stream_counter_but_rejects_amplification() {
    let stream = |added: u64, groups: &[u8]| {
        let mut body = vec![types::STREAM_2, 0, 0, 0, 0, 0, 0, 0, 0];
        writer::put_length(&mut body, added);
        read(&[&body[..], groups].concat().into())
    };
    assert!(stream(5, &[0]).is_ok());
    assert!(stream(u64::MAX, &[0]).is_ok());
    // One consumer with a name of 1 MiB owns all pending entries.
    let group = |pending: u8| {
        let mut group = vec![1, 1, b'g', 0, 0, 0];
        let ids = || (1..=pending).map(|id| u128::from(id).to_be_bytes());
        writer::put_length(&mut group, pending.into());
        ids().for_each(|id| group.extend([&id[..], &[0; 8], &[1]].concat()));
        group.push(1);
        put_string(&mut group, &vec![b'c'; 1 << 20]);
        group.extend([0; 8]);
        writer::put_length(&mut group, pending.into());
        ids().for_each(|id| group.extend(id));
        group
    };
    assert!(stream(0, &group(2)).is_ok());
    assert!(stream(0, &group(100)).is_err());
}

#[test]
fn opcodes_depend_on_dialect() {
    let (redis, valkey) =
        (Format::from_header(b"REDIS0013").unwrap(), Format::from_header(b"VALKEY080").unwrap());
    let first = |format: Format, bytes: &'static [u8]| {
        let (record, rest) = format.record(&Bytes::from_static(bytes))?.expect("a whole record");
        assert!(rest.is_empty());
        Ok::<_, BadBytes>(record)
    };
    for format in [redis, valkey] {
        // The sizes of a slot, and an empty set.
        assert_eq!(first(format, b"\xf4\x05\x01\x00").unwrap(), Record::Item(Item::Note));
        assert_eq!(first(format, b"\x02\x01k\x00").unwrap(), Record::Item(Item::Note));
    }
    let with_metadata = b"\xfd\x02\0\0\0\xf3\x01meta\x05\x02ab\x00\x00\x01k\x01v";
    let key = first(redis, with_metadata).unwrap();
    assert!(matches!(key, Record::Item(Item::Key { ends_at: Some(2000), .. })), "{key:?}");
    assert!(first(valkey, with_metadata).unwrap_err().to_string().contains("slot migration"));
    assert!(first(valkey, b"\x1c\x01k\x00\x00").is_err(), "Valkey has no arrays");
}

/// A decompression bomb is rejected before it allocates.
#[test]
fn rejects_decompression_bomb() {
    // A run of zeros, with 3 bytes of input per 264 of output.
    let packed = [&b"\x00\x00"[..], &b"\xe0\xff\x00".repeat(400_000)].concat();
    let length = 1 + 264 * 400_000_u32;
    let mut body = vec![types::STRING, 0xc3, 0x80];
    body.extend((packed.len() as u32).to_be_bytes());
    body.push(0x80);
    body.extend(length.to_be_bytes());
    body.extend(packed);
    assert!(read(&body.into()).is_err());
    let many = [&[types::LIST, 0x80, 0xff, 0xff, 0xff, 0xff][..], &vec![0; 4 << 20]].concat();
    assert!(read(&many.into()).is_err());
}

/// Redis before 2.6 wrote hashes as zipmaps, in which a value may be followed by free space.
#[test]
fn reads_zipmaps() {
    let map = b"\x09\x11\x02\x01a\x01\x00b\x02cc\x03\x02ddd--\xff";
    let Ok(Value::Encoded(_, encoding)) = read(&Bytes::from_static(map)) else { panic!("no hash") };
    let hash = Hash::take(&encoding).unwrap();
    let pairs: Vec<_> = hash.0.iter().map(|(field, value)| (&field[..], &value[..])).collect();
    assert_eq!(pairs, [(&b"a"[..], &b"b"[..]), (b"cc", b"ddd")]);
}

#[test]
fn parses_file_incrementally() {
    // The output of redis-server 7.0 for `SET k v PX …` in database 3, and a module's value.
    let id = 0x3cf9_1b9a_5c28_7401_u64;
    let file = [
        &b"\xfa\x09redis-ver\x067.0.15\xfb\x01\x00\xfe\x03\xfc"[..],
        &1234_u64.to_le_bytes(),
        b"\xf9\x07\x00\x01k\x01v\x07\x01m\x81",
        &id.to_be_bytes(),
        b"\x02\x05\x05\x02ab\x04\x00\x00\x00\x00\x00\x00\x00\x00\x00\xf5\x03lib\xff",
    ]
    .concat();
    let mut rest = Bytes::from(file);
    let mut items = Vec::new();
    while items.last() != Some(&Item::End) {
        let (parsed, remaining) = item(&rest).unwrap().expect("a whole item");
        for end in 0..rest.len() - remaining.len() {
            assert_eq!(item(&rest.slice(..end)).unwrap(), None, "{end} bytes of {parsed:?}");
        }
        items.push(parsed);
        rest = remaining;
    }
    assert!(rest.is_empty());
    let value = Value::String(Bytes::from_static(b"v"));
    let key = Bytes::from_static(b"k");
    assert_eq!(items[..2], [Item::Note, Item::Note]);
    assert_eq!(items[2..4], [Item::Database(3), Item::Key { key, value, ends_at: Some(1234) }]);
    assert!(matches!(&items[4], Item::OfModule { name, .. } if name.len() == 9), "{items:?}");
    assert_eq!(items[5], Item::Library(Bytes::from_static(b"lib")));
    assert_eq!(version(b"REDIS0010"), Some(10));
    assert_eq!(version(b"REDIS-AOF"), None);
}
