//! Tests what a transport logs when no node is attached, an address is unknown, or a peer is unreachable.

use std::net::Shutdown;

use quorate_tcp::TcpTransport;

use super::*;

fn logged(options: TcpOptions) -> (TcpTransport, Log) {
    let log = Log::default();
    (bind(ANY_PORT, identity(1), options, log.logger()).unwrap(), log)
}

#[test]
fn messages_without_an_inbox_are_dropped_counted_and_logged_once() {
    simulate(|| {
        let ((unattached, log), other) = (logged(defaults()), Endpoint::with_defaults(2));
        other.transport.set_peer(N1, unattached.local_address().to_string());
        wait_until("it says what is missing", || {
            other.send(notice(2, 1, 1));
            log.count("`TcpTransport::attach`") > 0
        });
        assert!(TransportStatistics::of(&unattached.metrics()).unattached > 0);
        let _attached = [(); 2].map(|()| Endpoint::of(unattached.clone()));
        assert_eq!(log.count("`TcpTransport::attach`"), 1);
    });
}

#[test]
fn peer_without_an_address_is_logged_once() {
    simulate(|| {
        let (transport, log) = logged(defaults());
        let one = Endpoint::of(transport);
        wait_until("it says which address is missing", || {
            one.send(notice(1, 2, 1));
            log.count("cannot send messages to n2") > 0
        });
        one.transport.set_peer(N2, NOWHERE);
        one.transport.set_peer(N2, "127.0.0.1:2");
        assert_eq!((log.count("is not known"), log.count("n2 is at ")), (1, 2));
    });
}

#[test]
fn absent_peer_is_logged_once_after_five_seconds() {
    simulate(|| {
        let ((transport, log), address) = (logged(defaults()), "127.0.0.1:7000");
        transport.set_peer(N2, address);
        // The first attempt after five seconds is logged, and the pauses are up to two seconds long.
        let warning = format!("cannot connect to n2 at {address}");
        becomes_true(5 * SECOND..7 * SECOND + TICK, "it warns", || log.count(&warning) > 0);
        let peer = bind(address, identity(2), defaults(), log::to_trace()).unwrap();
        let connected = "reconnected to n2, after at least ";
        becomes_true(SECOND - TICK..2 * SECOND + TICK, "it connects", || log.count(connected) > 0);
        assert_eq!((log.count("cannot connect"), log.count(connected)), (1, 1), "{:#?}", log.lines());
        drop(peer);
        sleep(MILLISECOND);
        assert_eq!(log.count("lost the connection to n2"), 1);
    });
}

/// The TCP health checks of a load balancer are such probes.
#[test]
fn probes_that_send_nothing_are_not_logged() {
    simulate(|| {
        let start = |()| logged(TcpOptions { timeout: 450 * MILLISECOND, ..defaults() });
        let [probed, called] = [(); 2].map(start).map(|(transport, log)| (Endpoint::of(transport), log));
        // Callers that fall silent are reported only after some seconds. The second transport shows when these are over.
        wait_until("the callers that send something are reported", || {
            for closes in [true, false] {
                for socket in [(&probed.0, ""), (&called.0, "q")]
                    .into_iter()
                    .map(|(to, text)| stranger(to, text.as_bytes()))
                {
                    let _closed = closes.then(|| socket.shutdown(Shutdown::Write));
                    until_closed(socket);
                }
            }
            called.1.count("handshake timed out") > 0
        });
        assert_eq!(probed.1.lines().len(), 1, "{:#?}", probed.1.lines());
    });
}
