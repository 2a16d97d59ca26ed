//! Fuzzes the message decoder, and checks its memory usage.

#![no_main]

use std::alloc::System;

use libfuzzer_sys::fuzz_target;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// How much memory each byte of the input may need, including all copies that the checks make.
const BYTES_PER_BYTE: usize = 1000;

fuzz_target!(|data: &[u8]| {
    let region = Region::new(ALLOCATOR);
    outside::wire(data);
    let allocated = region.change().bytes_allocated;
    assert!(allocated <= 10_000 + BYTES_PER_BYTE * data.len(), "{} bytes cost {allocated}", data.len());
});
