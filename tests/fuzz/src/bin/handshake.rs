//! Fuzzes a server's connection handshake.

#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use outside::Handshakes;

static SERVERS: LazyLock<Handshakes> = LazyLock::new(Handshakes::start);

fuzz_target!(|data: &[u8]| SERVERS.attack(data, false));
