//! No byzantine message makes its decoder panic.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_byzantine::fuzz::decode(data));
