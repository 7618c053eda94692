use super::*;
use crate::commands::dump::CRC;
use crate::commands::dump::tests::{VECTORS, bytes, restored};
use proptest::prelude::*;

const FOOTER_BYTES: usize = 10;

/// Builds a file from records.
fn file(magic: &str, records: &[&[u8]]) -> Vec<u8> {
    let mut file = [magic.as_bytes(), &records.concat(), &[255]].concat();
    file.extend_from_slice(&CRC.checksum(&file).to_le_bytes());
    file
}

/// A string of less than 64 bytes.
fn text(text: &[u8]) -> Vec<u8> {
    [&[text.len() as u8], text].concat()
}

/// Builds a key record from a `DUMP` payload.
fn key(name: &str, payload: &[u8]) -> Vec<u8> {
    [&payload[..1], &text(name.as_bytes()), &payload[1..payload.len() - FOOTER_BYTES]].concat()
}

/// Parses a file in chunks of `piece` bytes and describes its items.
fn read_in(file: &[u8], piece: usize, value_bytes_max: usize) -> Result<Vec<String>, RdbError> {
    let mut reader = RdbReader::new(value_bytes_max);
    let (mut pieces, mut found) = (file.chunks(piece), Vec::new());
    let show = |bytes: &[u8]| bytes.escape_ascii().to_string();
    loop {
        let Some(item) = reader.next_item()? else {
            let Some(piece) = pieces.next() else {
                found.push("cut off".into());
                return Ok(found);
            };
            reader.feed(piece);
            continue;
        };
        found.push(match item {
            Item::About(name, value) => format!("{} is {}", show(&name), show(&value)),
            Item::Library(code) => format!("library {}", show(&code)),
            Item::Key { database, name, expiry, idle_seconds, value } => {
                let mut payload = Vec::new();
                value.put_payload(&mut payload);
                assert_eq!(payload.len(), value.payload_bytes());
                let is = match value.foreign() {
                    Some(what) => what.into_owned(),
                    None if !value.is_whole() => format!("{} bytes", value.bytes()),
                    None => payload.iter().map(|byte| format!("{byte:02x}")).collect(),
                };
                let expiry = expiry.map_or(String::new(), |at| format!(" until {at}"));
                let idle = idle_seconds.map_or(String::new(), |idle| format!(" idle for {idle}"));
                format!("{database}:{}{expiry}{idle} is {is}", show(name))
            }
            Item::ModuleData(name) => format!("module {name}"),
            Item::End => {
                let is_more = !reader.rest().is_empty() || pieces.next().is_some();
                found.push(if is_more { "more" } else { "end" }.into());
                return Ok(found);
            }
        });
    }
}

#[track_caller]
fn check(file: &[u8], want: &[&str]) {
    for piece in [1, 2, 7, file.len()] {
        assert_eq!(read_in(file, piece, 1 << 20).unwrap(), want, "in pieces of {piece}");
    }
}

#[test]
fn a_file_of_redis_7_is_read() {
    // As Redis 7.2 writes it, without some auxiliary fields.
    let records: &[&[u8]] = &[
        b"\xfa\x09redis-ver\x057.2.4",
        b"\xfa\x0aredis-bits\xc0\x40",
        b"\xf5\x1b#!lua name=l\nlocal one = 1\n",
        b"\xfe\x00\xfb\x02\x01",
        b"\xfc\x00\x10\xa5\xd4\xe8\x00\x00\x00\xf8\x07\x00\x01a\x03one",
        b"\xf9\x05\x00\x01b\xc0\x02",
        b"\xfe\x0f\xfb\x01\x00\x00\xc3\x06\x05\x04aaaaa\x01v",
    ];
    let payload = |body: &[u8]| {
        let mut payload = body.to_vec();
        crate::commands::dump::seal(&mut payload, 0, 11);
        payload.iter().map(|byte| format!("{byte:02x}")).collect::<String>()
    };
    check(
        &file("REDIS0011", records),
        &[
            "redis-ver is 7.2.4",
            "redis-bits is 64",
            "library #!lua name=l\\nlocal one = 1\\n",
            &format!("0:a until 1000000000000 idle for 7 is {}", payload(b"\x00\x03one")),
            &format!("0:b is {}", payload(b"\x00\xc0\x02")),
            &format!("15:aaaaa is {}", payload(b"\x00\x01v")),
            "end",
        ],
    );
}

#[test]
fn every_type_is_passed_over_and_restored() {
    let mut values: Vec<Vec<u8>> = VECTORS.iter().map(|vector| bytes(vector)).collect();
    let sealed = |body: &[u8]| [body, &[0; FOOTER_BYTES]].concat();
    values.extend([
        // A plain list, set, hash and both kinds of sorted sets.
        sealed(b"\x01\x02\x01a\xc0\x05"),
        sealed(b"\x02\x01\x01a"),
        sealed(b"\x04\x01\x01f\x01v"),
        sealed(b"\x03\x03\x01a\x031.5\x01b\xfe\x01c\xff"),
        sealed(b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x3f"),
        // A hash of Redis 2.4.
        sealed(b"\x09\x0d\x01\x03foo\x03\x02bar__\xff"),
    ]);
    for value in values {
        let file = file("REDIS0011", &[&key("k", &value), b"\x00\x04last\x01v"]);
        let found = read_in(&file, 3, 1 << 20).unwrap();
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(found[1].starts_with("0:last is 000176"), "{found:?}");
        let payload = found[0].strip_prefix("0:k is ").unwrap();
        restored(payload, "EXISTS k", ":1|");
    }
}

#[test]
fn what_cannot_be_restored_is_named_and_passed_over() {
    let name = text(b"k");
    let module = [b"\x07", &*name, b"\x81\x1c\x45\x21\x81\x9a\x5e\x04\x00"].concat();
    // A number, a negative one, a float, a double, a string.
    let module =
        [&*module, b"\x02\x05\x01\x81", &[255; 8], b"\x03abcd\x04abcdefgh\x05\x01s\x00"].concat();
    let cron = [b"\x40", &*name, b"\x01s", &[0; 16], b"\x01\x01k\x00"].concat();
    for (magic, record, what) in [
        ("REDIS0014", key("k", &bytes("1c0100000301780e00ad568e0397628e9c")), "an array"),
        ("REDIS0009", module, "a value of the module HEUhgZpeB"),
        ("REDIS0009", cron, "a timer of KeyDB"),
    ] {
        let records: &[&[u8]] =
            &[b"\xf7\x01\x02\x02\x05\x01x\x00", &record, b"\xf4\x01\x02\x03\x00\x01l\x01v"];
        let mut found = read_in(&file(magic, records), 5, 1 << 20).unwrap();
        assert_eq!(found.remove(0), "module AAAAAAAAA");
        assert_eq!(found[0], format!("0:k is {what}"));
        assert!(found.len() == 3 && found[1].starts_with("0:l is 000176"), "{found:?}");
    }
    let file = file("REDIS0099", &[b"\x00\x01a\x01v", b"\x63\x01k\x01v"]);
    let error = read_in(&file, 9, 1 << 20).unwrap_err();
    assert_eq!(error, RdbError::Unknown { at: 14, kind: 0x63, key: Some(b"k".into()) });
}

#[test]
fn the_records_of_the_newest_servers_are_read_or_named() {
    let read = |magic, record: &[u8]| {
        read_in(&file(magic, &[record, b"\x00\x01l\x01v"]), 1, 1 << 20).unwrap()
    };
    let plain = |record| read("REDIS0017", record);
    // A hash with a template, a key that must not be evicted, and a module that has stored nothing.
    assert_eq!(
        plain(b"\xf2\x01\x02\x01f\x01g\x20\x01k\x01\x01v\x01w"),
        plain(b"\x04\x01k\x02\x01f\x01v\x01g\x01w")
    );
    assert_eq!(plain(b"\xf1\x00\x01k\x01v"), plain(b"\x00\x01k\x01v"));
    assert_eq!(plain(b"\xf7\x01\x02\x02\x02\x00\x00"), plain(b""));
    for (magic, record) in [
        ("REDIS0017", &b"\x21\x01k\x09\x02ab"[..]),
        ("REDIS0017", b"\x23\x01kdeadline\x01\x01\x01m"),
        ("VALKEY081", b"\x17\x01k\x01\x01p\x01\x01f\x01v"),
        ("VALKEY081", b"\x18\x01k\x01\x01mdeadline"),
    ] {
        let found = read(magic, record);
        assert!(found[0].starts_with("0:k is a ") && found[1..] == read(magic, b""), "{found:?}");
    }
}

#[test]
fn a_hash_whose_fields_expire_no_more_is_a_hash() {
    // What Redis 8 keeps with a hash after HPERSIST: times that are 0.
    let listpack = b"\x17\0\0\0\x06\0\x81f\x02\x81v\x02\x00\x01\x81g\x02\x81w\x02\x00\x01\xff";
    let packed = [&[0; 8][..], b"\x17", listpack].concat();
    let plain = [&[0; 8][..], b"\x02\x00\x01f\x01v\x00\x01g\x01w"].concat();
    for (kind, value) in [(25, &packed[..]), (24, &plain), (23, &packed[8..]), (22, &plain[8..])] {
        let record = [&[kind], &text(b"k")[..], value].concat();
        let found = read_in(&file("REDIS0012", &[&record]), 5, 1 << 20).unwrap();
        let payload = found[0].strip_prefix("0:k is ").unwrap();
        restored(payload, "HGETALL k", "*4|$1|f|$1|v|$1|g|$1|w|");
    }
}

#[test]
fn long_values_are_not_kept() {
    let long = [b"\x00\x04long\x50\x00" as &[u8], &[b'x'; 0x1000]].concat();
    let file = file("REDIS0006", &[&long, b"\x00\x01s\x01v"]);
    for piece in [1, 100, 5000] {
        let found = read_in(&file, piece, 100).unwrap();
        assert_eq!(found[0], "0:long is 4098 bytes");
        assert!(found[1].starts_with("0:s is 000176"));
        assert_eq!(found[2], "end");
    }
}

#[test]
fn other_files_and_old_ones_are_distinguished() {
    for other in ["*2\r\n$6\r\nSELECT\r\n", "REDIS00x1", "VALKEY000", "R\n"] {
        assert_eq!(read_in(other.as_bytes(), 64, 9), Err(RdbError::NotRdb), "{other}");
    }
    // Before version 5 there is no checksum, and since then it may be missing.
    assert_eq!(read_in(b"REDIS0004\xff", 64, 9).unwrap(), ["end"]);
    assert_eq!(read_in(b"REDIS0006\xff\0\0\0\0\0\0\0\0", 64, 9).unwrap(), ["end"]);
    assert_eq!(read_in(b"REDIS0006\xff\0\0\0\0\0\0\0\x01", 64, 9), Err(RdbError::Checksum));
    assert_eq!(read_in(b"REDIS0006\xff\0\0\0\0\0\0\0\0*1", 64, 9).unwrap(), ["more"]);
}

#[test]
fn what_is_written_is_read() {
    let mut h = crate::testing::Harness::new(1);
    for line in ["SET a 1", "RPUSH l x y", "PEXPIREAT l 4000000000000", "ZADD z 1.5 m"] {
        h.run(line);
    }
    let mut writer = RdbWriter::new(&[("redis-ver", "7.2.4")]);
    writer.library(b"#!lua name=l");
    writer.database(0, 3);
    let mut file = writer.take();
    for key in ["a", "l", "z"] {
        writer.key(0, h.db.entry(key.as_bytes()).unwrap().unwrap());
    }
    file.extend(writer.finish());
    let found = read_in(&file, 5, 1 << 20).unwrap();
    assert_eq!(found[..2], ["redis-ver is 7.2.4", "library #!lua name=l"]);
    assert!(found[3].starts_with("0:l until 4000000000000 is 0102"), "{found:?}");
    assert_eq!((found.len(), found[5].as_str()), (6, "end"));
}

proptest! {
    #[test]
    fn every_damage_shows(
        keys in prop::collection::vec(0..VECTORS.len(), 1..5),
        at in any::<prop::sample::Index>(),
        to in any::<u8>(),
        piece in 1_usize..200,
    ) {
        let records: Vec<Vec<u8>> = keys.iter().map(|&n| key("k", &bytes(VECTORS[n]))).collect();
        let records: Vec<&[u8]> = records.iter().map(Vec::as_slice).collect();
        let whole = file("REDIS0011", &records);
        prop_assert_eq!(read_in(&whole, piece, 1 << 20).unwrap().len(), keys.len() + 1);
        let at = at.index(whole.len());
        let cut = read_in(&whole[..at], piece, 1 << 20).unwrap();
        prop_assert_eq!(cut.last().unwrap(), "cut off");
        let mut changed = whole.clone();
        changed[at] = to;
        let found = read_in(&changed, piece, 1 << 20);
        let is_seen = found.map_or(true, |found| found.last().unwrap() != "end");
        prop_assert!(is_seen || changed == whole);
    }
}

#[test]
fn a_large_collection_comes_in_pieces_that_add_up() {
    let elements = Vec::from_iter((0..20_000).map(|n| format!("element {n}").into_bytes()));
    let count = [&[0x80][..], &20_000_u32.to_be_bytes()].concat();
    let list = [
        &[1][..],
        &text(b"l"),
        &count,
        &elements.iter().flat_map(|it| text(it)).collect::<Vec<_>>(),
    ]
    .concat();
    let file = file("REDIS0011", &[b"\xfc\x07\0\0\0\0\0\0\0", &list, b"\x01\x01m\x01\x01v"]);
    for chunk in [1, 1_000, file.len()] {
        let (mut reader, mut found, mut items) =
            (RdbReader::new(1 << 20).dividing(500), Vec::new(), Vec::new());
        for bytes in file.chunks(chunk) {
            reader.feed(bytes);
            while let Some(Item::Key { name, expiry, value, .. }) = reader.next_item().unwrap() {
                let mut payload = Vec::new();
                value.put_payload(&mut payload);
                assert_eq!(payload.len(), value.payload_bytes());
                found.extend(
                    split_payload(name, &payload).unwrap().into_iter().map(|it| it[2].clone()),
                );
                items.push((expiry, value.piece().map(|it| it.is_first)));
            }
        }
        assert!(matches!(reader.next_item(), Ok(Some(Item::End))));
        assert!(found.pop().unwrap() == b"v" && found == elements);
        let later = [(Some(7), Some(false)); 5];
        assert_eq!(items, [&[(Some(7), Some(true))][..], &later, &[(None, None)]].concat());
    }
}
