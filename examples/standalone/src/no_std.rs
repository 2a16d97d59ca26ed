//! Does not compile if the core, or one of its dependencies, brings in the standard library.
//!
//! The standard library has a panic handler, and a program can only have one. So this needs no special
//! target.

#![no_std]

pub use quorate_consensus::{RawNode, wire};

#[cfg(not(feature = "std"))]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {
        core::hint::spin_loop();
    }
}
