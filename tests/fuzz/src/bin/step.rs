//! Fuzzes a node's API, and checks its invariants after each call.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| outside::step(data, false));
