//! Nodes that share a secret.

use std::{io::Read as _, net::TcpListener, time::Duration};

use bytes::Bytes;
use quorate::{
    NodeId,
    transport::tcp::{ConnectionRefusal, Secret, TcpOptions},
};
use rand::{Rng as _, SeedableRng as _};

use crate::tcp::{
    handshakes::expect_refused,
    snapshots::{arrived, pattern, reports, snapshot},
    support::{
        cluster::{Cluster, options},
        proxy::Proxy,
        recorder::{Endpoint, append, lanes, notice},
    },
    unauthenticated::{Hello, expect_node_gets_through, stranger, until_closed},
    wait::eventually,
};

fn secret(text: &str) -> Secret {
    Secret::from_bytes(text).unwrap()
}

fn with(secret: Secret) -> TcpOptions {
    TcpOptions { secret: Some(secret), ..TcpOptions::default() }
}

/// Those of a cluster with a secret.
fn secured() -> TcpOptions {
    with(secret("known to all nodes"))
}

/// Waits until `endpoint` has refused a caller for this reason.
fn expect_caller_refused(endpoint: &Endpoint, reason: ConnectionRefusal) {
    eventually(reason.name(), || (endpoint.statistics().refused(reason) > 0).then_some(()));
}

#[test]
fn a_cluster_with_a_secret_elects_a_leader_and_replicates() {
    let cluster = Cluster::start(&options(), &secured(), |_, _, to| to.local_address().to_string());
    let leader = cluster.leader();
    for size in [0, 1, 10_000, 1_000_000] {
        let command = Bytes::from(vec![7; size]);
        cluster.apply(leader, &command);
        cluster.members.keys().for_each(|id| cluster.wait_for(*id, &command));
    }
}

#[test]
fn a_snapshot_arrives_over_a_secured_connection() {
    let (mut one, two) = Endpoint::pair(&secured());
    one.send(snapshot(1, 2, 1, pattern(3_000_000)));
    let data = two.until("it comes", arrived);
    assert!(data.to_bytes().unwrap() == pattern(3_000_000));
    assert_eq!(one.until("it is acknowledged", reports), [true]);
}

#[test]
fn nodes_with_different_secrets_tell_each_other_so() {
    let (one, two) = (Endpoint::new(1, secured()), Endpoint::new(2, with(secret("known to nobody else"))));
    one.knows(2, &two);
    expect_refused(&one, 2, ConnectionRefusal::Secret);
    expect_caller_refused(&two, ConnectionRefusal::Secret);
}

#[test]
fn a_node_with_a_secret_and_one_without_tell_each_other_so() {
    for options in [[secured(), TcpOptions::default()], [TcpOptions::default(), secured()]] {
        let [one, two] = options;
        let (one, two) = (Endpoint::new(1, one), Endpoint::new(2, two));
        one.knows(2, &two);
        expect_refused(&one, 2, ConnectionRefusal::Protection);
        expect_caller_refused(&two, ConnectionRefusal::Protection);
    }
}

/// As `Secret` tells: each pair of neighbouring steps can talk, in both directions.
#[test]
fn a_secret_is_changed_while_the_cluster_runs() {
    let (old, new) = (secret("the secret of old"), secret("the secret to come"));
    let both = |first: &Secret, second: &Secret| secret(&(first.expose() + &second.expose()));
    let steps = [old.clone(), both(&old, &new), both(&new, &old), new.clone()];
    for pair in steps.windows(2) {
        let (one, two) = (Endpoint::new(1, with(pair[0].clone())), Endpoint::new(2, with(pair[1].clone())));
        one.knows(2, &two);
        two.knows(1, &one);
        one.wait_until_connected(2);
        two.wait_until_connected(1);
    }
    let (one, two) = (Endpoint::new(1, with(old)), Endpoint::new(2, with(new)));
    one.knows(2, &two);
    expect_refused(&one, 2, ConnectionRefusal::Secret);
}

#[test]
fn a_stranger_who_sends_any_bytes_harms_nobody() {
    let endpoint = Endpoint::new(1, secured());
    let seed = 7;
    let mut random = rand_pcg::Pcg64Mcg::seed_from_u64(seed);
    let begins = [&b"quorate+\0\x01\0\0\0\0\0\0"[..], b"quorate+", b"quorate\n", b"\x16\x03\x01", b""];
    for begin in begins.iter().cycle().take(100) {
        let mut bytes = begin.to_vec();
        let length = random.random_range(64..300);
        bytes.resize_with(length, || random.random());
        let said = until_closed(stranger(&endpoint, &bytes));
        // At most that it needs the secret, and nothing of the node.
        assert!(said.len() <= 64 && said.iter().skip(11).all(|byte| *byte == 0), "seed {seed}: {said:?}");
    }
    let said = until_closed(stranger(&endpoint, &Hello::GOOD.to_bytes()));
    assert!(said.starts_with(b"quorate+"), "a node without a secret is told what is the matter: {said:?}");
    assert!(endpoint.record(|record| record.messages.is_empty()));
    expect_node_gets_through(&endpoint, secured());
}

/// Somebody has recorded how a node calls, and repeats it.
#[test]
fn a_stranger_who_repeats_what_a_node_has_said_is_not_let_in() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (caller, endpoint) = (Endpoint::new(2, secured()), Endpoint::new(1, secured()));
    caller.transport.set_peer(NodeId(1), listener.local_addr().unwrap().to_string());
    let mut recorded = vec![0; 64];
    listener.accept().unwrap().0.read_exact(&mut recorded).unwrap();
    // Behind it something as long as a hello that is encrypted.
    recorded.extend([0, 80]);
    recorded.resize(recorded.len() + 80, 7);
    let said = until_closed(stranger(&endpoint, &recorded));
    assert_eq!(said.len(), 64, "the proof of the other side, and nothing else");
    expect_caller_refused(&endpoint, ConnectionRefusal::Damaged);
    assert_eq!(endpoint.statistics().connections, 0);
}

/// What is encrypted when the connection takes no more is sent later, by another thread, and in order.
#[test]
fn what_a_full_secured_connection_does_not_take_at_once_comes_later_and_in_order() {
    let patient = TcpOptions { timeout: Duration::from_secs(3600), ..secured() };
    let (mut one, two) = (Endpoint::new(1, patient.clone()), Endpoint::new(2, patient));
    let proxy = Proxy::new(two.transport.local_address());
    one.transport.set_peer(NodeId(2), proxy.address.to_string());
    one.wait_until_connected(2);
    proxy.stall();
    let messages: Vec<_> = (0..1000).flat_map(|n| [append(1, 2, 1, 20_000), notice(1, 2, n)]).collect();
    messages.iter().for_each(|message| one.send(message.clone()));
    proxy.heal();
    two.until("all come", |record| (record.messages.len() == messages.len()).then_some(()));
    assert!(two.record(|record| lanes(&record.messages) == lanes(&messages)));
}
