//! Tests shared-secret authentication between nodes.

use std::io::Read as _;

use rand::{RngExt as _, SeedableRng as _};

use super::*;

fn with(secret: &Secret) -> TcpOptions {
    TcpOptions { secret: Some(secret.clone()), ..defaults() }
}

fn expect_refusal(caller: TcpOptions, called: TcpOptions, reason: ConnectionRefusal) {
    let (one, two) = (Endpoint::new(1, caller), Endpoint::new(2, called));
    one.knows(2, &two);
    one.expect_refused_by(2, reason);
    two.expect_to_refuse(reason);
}

#[test]
fn nodes_with_different_secrets_refuse_each_other() {
    simulate(|| {
        let other = Secret::from_bytes("known to nobody else").unwrap();
        expect_refusal(secured(), with(&other), ConnectionRefusal::Secret);
    });
}

#[test]
fn nodes_with_and_without_a_secret_refuse_each_other() {
    simulate(|| {
        expect_refusal(secured(), defaults(), ConnectionRefusal::SecurityMode);
        expect_refusal(defaults(), secured(), ConnectionRefusal::SecurityMode);
    });
}

/// These are the steps in the documentation of `Secret`.
#[test]
fn adjacent_secret_rotation_steps_interoperate() {
    simulate(|| {
        let [old, new] =
            ["the secret of old", "the secret to come"].map(|text| Secret::from_bytes(text).unwrap());
        let both =
            |first: &Secret, second: &Secret| Secret::from_bytes(first.expose() + &second.expose()).unwrap();
        for pair in [old.clone(), both(&old, &new), both(&new, &old), new.clone()].windows(2) {
            let (one, two) = (Endpoint::new(1, with(&pair[0])), Endpoint::new(2, with(&pair[1])));
            one.connect(2, &two);
            two.connect(1, &one);
        }
        expect_refusal(with(&old), with(&new), ConnectionRefusal::Secret);
    });
}

#[test]
fn random_bytes_elicit_no_information() {
    simulate(|| {
        let (endpoint, mut random) = (Endpoint::new(1, secured()), rand_pcg::Pcg64Mcg::seed_from_u64(7));
        let begins = [&b"quorate+\0\x01\0\0\0\0\0\0"[..], b"quorate+", b"quorate\n", b"\x16\x03\x01", b""];
        for begin in begins.iter().cycle().take(100) {
            let mut bytes = begin.to_vec();
            let length = random.random_range(64..300);
            bytes.resize_with(length, || random.random());
            let said = until_closed(stranger(&endpoint, &bytes));
            // The server answers at most that a secret is needed.
            assert!(said.len() <= 64 && said.iter().skip(11).all(|byte| *byte == 0), "{said:?}");
        }
        let said = until_closed(stranger(&endpoint, &Hello::GOOD.to_bytes()));
        assert!(
            said.starts_with(b"quorate+"),
            "a node without a secret is told what is the matter: {said:?}"
        );
        assert!(endpoint.messages().is_empty());
        endpoint.expect_unharmed(secured());
    });
}

#[test]
fn replayed_handshake_is_refused() {
    simulate(|| {
        let listener = TcpListener::bind(ANY_PORT).unwrap();
        let (caller, endpoint) = (Endpoint::new(2, secured()), Endpoint::new(1, secured()));
        caller.transport.set_peer(N1, listener.local_addr().unwrap().to_string());
        let mut recorded = vec![0; 64];
        listener.accept().unwrap().0.read_exact(&mut recorded).unwrap();
        // What follows is as long as an encrypted hello.
        recorded.extend([0, 80]);
        recorded.resize(recorded.len() + 80, 7);
        let said = until_closed(stranger(&endpoint, &recorded));
        assert_eq!(said.len(), 64, "the proof of the other side, and nothing else");
        endpoint.expect_to_refuse(ConnectionRefusal::Corrupt);
        assert_eq!(endpoint.statistics().connections, 0);
    });
}
