//! Tests that arbitrary peer messages and storage results cannot make a node panic or violate its invariants.
//!
//! In debug builds, the core checks its own invariants after every call. These tests add black-box checks,
//! using a state machine and a disk that reject invalid data. The fuzzer in `tests/fuzz` runs the same code
//! with coverage guidance.
//!
//! `QUORATE_CASES` sets the number of inputs. To reproduce a failure, set `QUORATE_SEED` to a seed or
//! `QUORATE_INPUT` to an input file. Either one also prints every call.

mod disks;
mod found;
mod inputs;

use inputs::Inputs;

#[test]
fn invariants_hold_with_arbitrary_messages_from_peers() {
    Inputs::like("step").try_all("peers", outside::step);
}

#[test]
fn faulty_disk_causes_no_panic() {
    Inputs::like("step").try_all("disk", outside::lying_disk);
}

#[test]
fn messages_decoded_from_arbitrary_bytes_round_trip() {
    Inputs::like("wire").try_all("bytes", |data, _| outside::wire(data));
}

#[test]
fn arbitrary_client_input_on_port_changes_only_application_state() {
    let port = outside::Port::start();
    Inputs::like("port").with_cost(50).try_all("port", |data, is_verbose| port.attack(data, is_verbose));
}

#[test]
fn server_survives_arbitrary_handshake_bytes() {
    let servers = outside::Handshakes::start();
    let attack = |data: &[u8], is_verbose| servers.attack(data, is_verbose);
    Inputs::like("handshake").with_cost(20).try_all("handshake", attack);
}
