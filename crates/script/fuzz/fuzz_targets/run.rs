//! No script corrupts the engine, wherever it runs out of memory. Run `cargo +nightly fuzz run run`
//! in `crates/script`.
//!
//! The engine is written in C. Add `-fsanitize=address` to `CFLAGS` to instrument it too, and
//! `-include …/fuzz/strict.h` to stress garbage collection and stack reallocation.

#![no_main]

mod grammar;
mod trial;

use libfuzzer_sys::fuzz_target;
use std::cell::RefCell;

thread_local!(static TRIAL: RefCell<trial::Trial> = RefCell::default());

fuzz_target!(|data: &[u8]| TRIAL.with_borrow_mut(|trial| trial.run(data)));
