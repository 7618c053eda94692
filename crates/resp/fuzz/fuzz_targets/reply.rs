//! Decoding gives the same replies and outcome however the input is chunked, and every reply parses
//! again after encoding. The first byte chooses the chunk size. Run `cargo +nightly fuzz run reply`
//! in `crates/resp`.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_resp::{Proto, Reply, ReplyDecoder, Value};

const REPLY_BYTES_MAX: usize = 1 << 20;

fuzz_target!(|data: &[u8]| {
    let [cut, input @ ..] = data else { return };
    let (values, failed) = decode(input, input.len().max(1));
    assert_eq!(decode(input, usize::from(*cut) + 1), (values.clone(), failed));
    for value in values {
        let mut bytes = Vec::new();
        value.write(&mut Reply::new(&mut bytes, Proto::Resp3));
        Value::parse(&bytes).expect("an encoded reply parses");
    }
});

/// The replies in `input`, fed in pieces of `cut` bytes, and whether it ends in an error.
fn decode(input: &[u8], cut: usize) -> (Vec<Value>, bool) {
    let mut decoder = ReplyDecoder::new(REPLY_BYTES_MAX);
    let mut values = Vec::new();
    for piece in input.chunks(cut) {
        decoder.feed(piece);
        loop {
            match decoder.next_value() {
                Ok(Some(value)) => values.push(value),
                Ok(None) => break,
                Err(_) => return (values, true),
            }
        }
    }
    (values, false)
}
