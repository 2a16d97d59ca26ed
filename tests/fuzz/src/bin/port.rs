//! Fuzzes the port of a server, as a client that has authenticated.

#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use outside::Port;

static PORT: LazyLock<Port> = LazyLock::new(Port::start);

fuzz_target!(|data: &[u8]| PORT.attack(data, false));
