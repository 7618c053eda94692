//! No Raft message makes its decoder panic.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| quorate_log::raft::fuzz(data));
