//! Tests send queues, and peers that are added, are removed, change address or fail.

use quorate_consensus::{Envelope, Term};

use super::*;

#[test]
fn messages_arrive_whole_and_in_order() {
    simulate(|| {
        os().set_default_link(Link { min_latency: MILLISECOND, max_latency: MILLISECOND, ..Link::default() });
        let (one, two) = Endpoint::pair(&defaults());
        let mut next = 1;
        let message = |number: u64| match number % 3 {
            0 => {
                let indexes = next..next + number % 7;
                next = indexes.end;
                append(1, 2, indexes, 10_000)
            }
            _ => notice(1, 2, number),
        };
        let sent: Vec<_> = (0..200).map(message).collect();
        sent.chunks(17).for_each(|some| one.send_all(some.to_vec()));
        assert!(lanes(&two.receive(200)) == lanes(&sent));
        let (sender, receiver) = (one.peer(2), two.peer(1));
        assert_eq!((sender.messages_sent, receiver.messages_received), (200, 200));
        assert!(receiver.bytes_received > 100_000 && sender.bytes_sent >= receiver.bytes_received);

        let (near, _far) = apart(defaults(), defaults());
        let round_trip = eventually("the round trip is known", || near.peer(2).round_trip);
        assert!((2 * MILLISECOND..3 * MILLISECOND).contains(&round_trip), "{round_trip:?}");
    });
}

#[test]
fn full_queue_drops_new_messages_and_reports_it() {
    simulate(|| {
        // Each message counts as 128 bytes, in addition to its contents.
        const QUEUE_MESSAGES_MAX: u64 = (1 << 20) / 128;
        let (one, two) = apart(TcpOptions { max_queue_bytes: 1 << 20, ..defaults() }, defaults());
        stall();
        let mut index = 0;
        wait_until("the queue is full", || {
            index += 1;
            one.send(append(1, 2, index..index + 1, 100 << 10));
            one.peer(2).dropped("queue_full") > 0
        });
        assert_eq!(one.peer(2).queue_messages, 10);
        let notices: Vec<_> = (0..QUEUE_MESSAGES_MAX + 10).map(|number| notice(1, 2, number)).collect();
        notices.iter().for_each(|notice| one.send(notice.clone()));
        assert_eq!(one.peer(2).queue_messages, 10 + QUEUE_MESSAGES_MAX);
        assert!(one.record(|record| record.unreachable.contains(&N2)));
        os().unblock_all();
        sleep(TICK);
        assert!(lanes(&two.messages()).1.into_iter().eq(&notices[..notices.len() - 10]));
    });
}

#[test]
fn burst_of_small_messages_does_not_wait_for_pongs() {
    simulate(|| {
        let latency = 100 * MILLISECOND;
        os().set_default_link(Link {
            min_latency: latency,
            max_latency: latency,
            buffer_bytes: 1 << 20,
            ..Link::default()
        });
        let (one, two) = apart(defaults(), defaults());
        one.send_all((0..20_000).map(|number| notice(1, 2, number)).collect());
        sleep(latency * 3 / 2);
        assert_eq!(two.messages().len(), 20_000);
    });
}

/// Some messages are written, one of them in part, and the others wait. With a secret, the rest is already encrypted.
#[test]
fn messages_for_a_full_connection_arrive_later_whole_and_in_order() {
    for tcp in [defaults(), secured()] {
        simulate(|| {
            let (one, two) = apart(tcp.clone(), tcp.clone());
            stall();
            let pair = |number: u16| {
                let first = 1 + 3 * u64::from(number);
                [append(1, 2, first..first + 3, 5_000 + usize::from(number)), notice(1, 2, number.into())]
            };
            let sent: Vec<_> = (0..100).flat_map(pair).collect();
            sent.chunks(2).for_each(|pair| one.send_all(pair.to_vec()));
            sleep(TICK);
            assert!(one.peer(2).queue_messages > 20);
            os().unblock_all();
            assert!(lanes(&two.receive(sent.len())) == lanes(&sent));
            assert_eq!((one.peer(2).connections, one.peer(2).dropped("queue_full")), (1, 0));
        });
    }
}

#[test]
fn queue_is_bounded_in_bytes_too() {
    simulate(|| {
        let one = Endpoint::new(1, TcpOptions { max_queue_bytes: 100_000, ..defaults() });
        // The handshake with this listener does not end.
        let listener = TcpListener::bind(ANY_PORT).unwrap();
        one.transport.set_peer(N2, listener.local_addr().unwrap().to_string());
        let _caller = listener.accept().unwrap();
        (1..=3).for_each(|index| one.send(append(1, 2, index..index + 1, 30_000)));
        assert!((90_000..100_000).contains(&one.peer(2).queue_bytes));
        // One message may exceed the limit, so that a large one gets its turn too.
        one.send(append(1, 2, 4..5, 200_000));
        assert_eq!((one.peer(2).queue_messages, one.peer(2).dropped("queue_full")), (4, 0));
        one.send(append(1, 2, 5..6, 1));
        assert_eq!((one.peer(2).queue_messages, one.peer(2).dropped("queue_full")), (4, 1));
    });
}

#[test]
fn queued_appends_have_no_gaps_or_duplicates() {
    simulate(|| {
        let (one, two) = apart(defaults(), defaults());
        let of = |indexes| append(1, 2, indexes, 100);
        let of_next_term = Envelope { term: Term(2), ..of(1..2) };
        let (duplicate, after_gap, empty, overlapping) = (of(3..5), of(6..7), of(7..7), of(4..6));
        let expected = [of(1..3), of(3..5), empty.clone(), overlapping.clone(), of_next_term.clone()];
        one.send_all(vec![of(1..3), of(3..5), duplicate, after_gap, empty, overlapping, of_next_term]);
        assert_eq!(two.receive(expected.len()), expected);
        // What has been sent may be lost, so it can be sent again.
        one.send(of(1..3));
        assert_eq!(two.receive(1), [of(1..3)]);
    });
}

#[test]
fn oversized_message_is_dropped_without_disconnect() {
    simulate(|| {
        let (one, two) = apart(defaults(), TcpOptions { max_message_bytes: 10_000, ..defaults() });
        one.send(append(1, 2, 1..2, 20_000));
        one.send(notice(1, 2, 7));
        assert_eq!(two.receive(1), [notice(1, 2, 7)]);
        assert_eq!((one.peer(2).dropped("too_large"), one.peer(2).connections), (1, 1));
    });
}

#[test]
fn unreachable_peer_is_reported_and_retried() {
    simulate(|| {
        let one = Endpoint::with_defaults(1);
        one.transport.set_peer(N2, NOWHERE);
        one.send(notice(1, 2, 1));
        sleep(MILLISECOND);
        assert_eq!(one.record(|record| record.unreachable.clone()), [N2]);
        assert_eq!(one.peer(2).dropped("disconnected"), 1);
        wait_until("it is tried again and again", || one.peer(2).failed_attempts > 3);

        let two = Endpoint::with_defaults(2);
        one.knows(2, &two);
        takes(Duration::ZERO..12 * MILLISECOND, || one.send_until_heard(1, 2, &two));
    });
}

#[test]
fn reconnect_backoff_grows() {
    simulate(|| {
        let one = Endpoint::with_defaults(1);
        one.transport.set_peer(N2, NOWHERE);
        // The five pauses are between half and all of 50, 100, 200, 400 and 800 ms.
        becomes_true(775 * MILLISECOND..1560 * MILLISECOND, "six attempts fail", || {
            one.peer(2).failed_attempts == 6
        });
    });
}

#[test]
fn inbound_connection_triggers_immediate_reconnect() {
    simulate(|| {
        let (one, address) = (Endpoint::new(1, with_backoff(40 * 3600 * SECOND)), "127.0.0.1:7000");
        one.transport.set_peer(N2, address);
        sleep(SECOND);
        assert_eq!(one.peer(2).failed_attempts, 1);
        let two = Endpoint::of(bind(address, identity(2), defaults(), log::to_trace()).unwrap());
        two.knows(1, &one);
        sleep(MILLISECOND);
        assert!(one.peer(2).is_connected);
    });
}

#[test]
fn peer_that_has_moved_is_reached_at_its_new_address() {
    simulate(|| {
        let ((one, two), elsewhere) = (Endpoint::pair(&defaults()), Endpoint::with_defaults(2));
        one.send_until_heard(1, 2, &two);
        one.knows(2, &elsewhere);
        one.send_until_heard(1, 2, &elsewhere);
        assert_eq!((one.peer(2).connections, two.statistics().connections), (2, 0));
    });
}

/// A server may learn of a peer's address changes out of order: the peer announces its current address, and
/// the metadata then reports the previous one.
#[test]
fn peer_is_reached_at_its_announced_address_if_the_set_one_fails() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&TcpOptions { address: Some(ANY_PORT.to_owned()), ..defaults() });
        // The address is announced before the first message.
        two.send_until_heard(2, 1, &one);
        one.transport.set_peer(N2, NOWHERE);
        one.send_until_heard(1, 2, &two);
        assert_eq!((one.peer(2).connections, one.peer(2).failed_attempts), (2, 1));
    });
}

#[test]
fn unknown_peer_is_reached_at_its_listen_address() {
    for address in ["10.0.0.1:7000", "0.0.0.0:7000"] {
        simulate(move || {
            let one = move || bind(address, identity(1), secured(), log::to_trace()).unwrap();
            let process = machine(1).start_process("one");
            let one = process.spawn("bind", one);
            let two = machine(2).start_process("two").spawn("bind", || bind_on_machine(2, secured()));
            let [one, two] = [one, two].map(|transport| transport.join().unwrap());
            let (one, two) = (Endpoint::of(one), Endpoint::of(two));
            let transport = one.transport.clone();
            process.spawn("connect", move || transport.set_peer(N2, ON_MACHINES[1])).join().unwrap();
            two.send_until_heard(2, 1, &one);
        });
    }
}

#[test]
fn listen_address_neither_replaces_a_known_one_nor_restores_a_removed_peer() {
    simulate(|| {
        let (one, two) = (Endpoint::with_defaults(1), Endpoint::with_defaults(2));
        two.transport.set_peer(N1, NOWHERE);
        one.connect(2, &two);
        for _ in 0..2 {
            one.send_until_heard(1, 2, &two);
            two.send(notice(2, 1, 1));
            sleep(10 * SECOND);
            assert!(one.record(|record| record.messages.is_empty()));
            two.transport.remove_peer(N1);
            sleep(10 * SECOND);
        }
    });
}

#[test]
fn broken_connection_is_opened_again() {
    simulate(|| {
        let (one, two) = apart(defaults(), defaults());
        for round in 1..=5 {
            wait_until("it connects", || one.peer(2).connections == round);
            one.send(notice(1, 2, round));
            assert_eq!(two.receive(1), [notice(1, 2, round)]);
            reset();
        }
        sleep(MILLISECOND);
        assert_eq!(one.record(|record| record.unreachable.clone()), [N2; 5]);
    });
}

#[test]
fn messages_for_a_removed_or_unknown_peer_are_dropped() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        one.transport.remove_peer(N2);
        wait_until("it is not connected", || two.statistics().connections == 0);
        [2, 9, 1].into_iter().for_each(|to| one.send(notice(1, to, 1)));
        assert_eq!(one.statistics().unaddressed, 3);
        assert!(PeerStatistics::of(&one.transport.metrics(), N2).is_none());
        one.knows(2, &two);
        one.send_until_heard(1, 2, &two);
    });
}

#[test]
fn counters_of_a_peer_continue_after_it_was_removed_and_added_again() {
    simulate(|| {
        let (one, two) = Endpoint::pair(&defaults());
        let before = one.peer(2).connections;
        one.transport.remove_peer(N2);
        one.knows(2, &two);
        one.send_until_heard(1, 2, &two);
        assert_eq!(one.peer(2).connections, before + 1);
    });
}

#[test]
fn stop_interrupts_all_blocked_threads() {
    simulate(|| {
        let hour = 3600 * SECOND;
        let (one, two) = Endpoint::pair(&TcpOptions { timeout: hour, ..with_backoff(40 * hour) });
        let silent = TcpListener::bind(ANY_PORT).unwrap();
        one.transport.set_peer(N3, silent.local_addr().unwrap().to_string());
        one.transport.set_peer(NodeId(4), NOWHERE);
        let _stranger = stranger(&one, b"quorate");
        sleep(SECOND);
        assert_eq!((one.peer(4).failed_attempts, one.statistics().unauthenticated), (1, 1));

        takes(Duration::ZERO..MILLISECOND, || one.transport.stop());
        assert_eq!((one.statistics().connections, one.statistics().unauthenticated), (0, 0));
        TcpListener::bind(one.transport.local_address()).unwrap();
        takes(Duration::ZERO..MILLISECOND, || drop(two));
    });
}
