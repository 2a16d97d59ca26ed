//! Fuzzes a server's port as an authenticated client.

#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use outside::Port;

static PORT: LazyLock<Port> = LazyLock::new(Port::start);

fuzz_target!(|data: &[u8]| PORT.attack(data, false));
