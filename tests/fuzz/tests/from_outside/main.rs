//! Tests that a node does not panic and stays in a valid state, whatever other nodes send and whatever its disk
//! returns.
//!
//! In debug builds, the core checks its own invariants after every call. These tests also check the node from outside,
//! with a state machine and a disk that refuse invalid data. The fuzzer in `tests/fuzz` runs the same code with
//! coverage guidance.
//!
//! `QUORATE_CASES` sets the number of inputs. To repeat a failure, use `QUORATE_SEED` for a single seed or
//! `QUORATE_INPUT` for the contents of a file. With either of them, every call is printed.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test should fail at once if an assumption is wrong"
)]

mod disks;
mod found;
mod inputs;

use inputs::Inputs;

#[test]
fn node_keeps_its_invariants_whatever_peers_send() {
    Inputs::like("step").try_all("peers", outside::step);
}

#[test]
fn a_node_does_not_panic_whatever_its_disk_answers() {
    Inputs::like("step").try_all("disk", outside::lying_disk);
}

#[test]
fn messages_decoded_from_arbitrary_bytes_round_trip() {
    Inputs::like("wire").try_all("bytes", |data, _| outside::wire(data));
}

#[test]
fn a_client_changes_only_the_state_whatever_it_sends_to_the_port() {
    let port = outside::Port::start();
    Inputs::like("port").with_cost(50).try_all("port", |data, is_verbose| port.attack(data, is_verbose));
}

#[test]
fn a_server_survives_any_bytes_in_place_of_a_handshake() {
    let servers = outside::Handshakes::start();
    let attack = |data: &[u8], is_verbose| servers.attack(data, is_verbose);
    Inputs::like("handshake").with_cost(20).try_all("handshake", attack);
}
