//! Fails to compile if the core or one of its dependencies links the standard library.
//!
//! The panic handler below would conflict with the one in `std`, so this check needs no special target.

#![no_std]

pub use quorate_consensus::{RawNode, wire};

#[cfg(not(feature = "std"))]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {
        core::hint::spin_loop();
    }
}
