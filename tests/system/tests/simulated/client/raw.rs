//! Tests raw protocol clients that behave differently from the library's client.

use std::{
    io::{self, Read as _, Write as _},
    net::Shutdown,
};

use quorate::{Consistency, GroupId, internals::sessions::SessionCommand};
use quorate_simulator::os::net::{TcpListener, TcpStream};

use super::*;
use crate::support::repeated::proposal;

const PONG: u8 = 3;
const REQUEST: u8 = 11;
const RESPONSE: u8 = 12;

/// The kinds of responses that the tests wait for: the second byte of each.
const APPLIED: u8 = 0;
const READ: u8 = 1;
const NO_REPLICA: u8 = 14;
const NOT_UNDERSTOOD: u8 = 6;

/// A linearizable read of the whole state of the main group.
const READ_STATE: [u8; 8] = [1, 0, 1, 1, 1, 2, 0, 0];

/// Returns a hello without an identity, as described in `docs/wire-format.md`.
fn hello(purpose: u8) -> Vec<u8> {
    let mut hello = Vec::from(*b"quorate\n");
    hello.extend([0, 1, purpose, 0]);
    hello.resize(44, 0);
    hello.extend((16u32 << 20).to_be_bytes());
    hello.extend(3_000u32.to_be_bytes());
    hello.resize(60, 0);
    hello.extend(crc32fast::hash(&hello).to_be_bytes());
    hello
}

/// Accepts a client and answers its hello, like a server without a secret.
pub(super) fn accept(listener: &TcpListener) -> TcpStream {
    let (mut client, _) = listener.accept().unwrap();
    client.read_exact(&mut [0; 64]).unwrap();
    client.write_all(&hello(0)).unwrap();
    client
}

fn dial() -> TcpStream {
    TcpStream::connect_timeout(&ADDRESS.parse().unwrap(), TIMEOUT).unwrap()
}

/// Connects to the server as a client. The test can then send arbitrary bytes.
fn connect() -> TcpStream {
    let mut connection = dial();
    connection.write_all(&hello(4)).unwrap();
    let mut answer = [0; 64];
    connection.read_exact(&mut answer).unwrap();
    assert_eq!((&answer[..8], answer[10]), (&b"quorate\n"[..], 0), "it is welcome");
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    connection
}

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut frame = u32::try_from(body.len()).unwrap().to_be_bytes().to_vec();
    frame.push(kind);
    frame.extend(body);
    [&crc32fast::hash(&frame).to_be_bytes()[..], &frame].concat()
}

fn request(id: u64, message: &[u8]) -> Vec<u8> {
    frame(REQUEST, &[&id.to_be_bytes(), message].concat())
}

/// Returns a request that adds "a" without a session.
fn request_to_add() -> Vec<u8> {
    let command = SessionCommand::Plain(quorate::state::encode(&add("a")).unwrap());
    request(0, &proposal(GroupId::MAIN, &command.encode()))
}

/// Sends these bytes, and returns the next response without its id.
fn ask(connection: &mut TcpStream, bytes: &[u8]) -> Vec<u8> {
    connection.write_all(bytes).unwrap();
    response(connection).unwrap_or_else(|error| panic!("{error} after {bytes:?}")).1
}

fn response(connection: &mut TcpStream) -> io::Result<(u64, Vec<u8>)> {
    let mut header = [0; 9];
    connection.read_exact(&mut header)?;
    if header[8] == PONG {
        return response(connection);
    }
    assert_eq!(header[8], RESPONSE);
    let length = u32::from_be_bytes(header[4..8].try_into().unwrap());
    let mut body = vec![0; length.try_into().unwrap()];
    connection.read_exact(&mut body)?;
    let (id, message) = body.split_first_chunk().unwrap();
    Ok((u64::from_be_bytes(*id), message.to_vec()))
}

/// Starts a server without a secret that serves at most `max_clients` clients, and waits until it leads.
fn open_server(max_clients: usize) -> Server<Words> {
    let builder = insecure_server(ADDRESS).configure(|config| config.max_clients = Some(max_clients));
    let server = builder.start(Words::default()).unwrap();
    server.read(|_| ()).unwrap();
    server
}

/// Checks that a new client is served without a delay, and returns the count of "a".
#[track_caller]
fn add_promptly() -> u64 {
    let client = Client::<Words>::new([ADDRESS]);
    takes_ms(0..10, || client.call(add("a")).unwrap())
}

#[test]
fn commands_keep_their_order_and_responses_have_their_requests_ids() {
    simulate(|| {
        let (_server, mut connection) = (open_server(8), connect());
        // A command has to be written to the disk. The server knows at once that it does not understand the other request.
        let pairs = (1..=120).flat_map(|id| [request_to_add(), request(id, b"?")].concat());
        connection.write_all(&pairs.collect::<Vec<_>>()).unwrap();
        let (added, rejected): (Vec<_>, Vec<_>) =
            (0..240).map(|_| response(&mut connection).unwrap()).partition(|(id, _)| *id == 0);
        let added = added.iter().map(|(_, added)| (added[1], added[added.len() - 1]));
        assert!(added.eq((1..=120).map(|count| (APPLIED, count))));
        let rejected = rejected.iter().map(|(id, rejected)| (*id, rejected[1]));
        assert!(rejected.eq((1..=120).map(|id| (id, NOT_UNDERSTOOD))));
    });
}

/// Like a client behind a proxy, this caller can reach only one server.
#[test]
fn request_is_forwarded_to_a_replica_but_only_once() {
    simulate(|| {
        let addresses = [ADDRESS, "127.0.0.1:7001"];
        let servers = start(addresses.map(|at| insecure_server(at).cluster(addresses))).map(Result::unwrap);
        let orders = servers[1].group("orders").on([addresses[1]]).timeout(TIMEOUT).start(Words::default());
        orders.unwrap().call(add("a")).unwrap();
        wait_until("the first server knows the group", || !servers[0].groups().is_empty());
        let mut connection = connect();
        // These are the requests for a group and for a forwarded one, with a linearizable read of the whole state of group 2.
        for (kind, expected) in [(&[1, 0][..], READ), (&[1, 3, 4], NO_REPLICA)] {
            assert_eq!(ask(&mut connection, &request(0, &[kind, &[2, 1, 1, 2, 0, 0]].concat()))[1], expected);
        }
    });
}

#[test]
fn response_is_not_delayed_by_partial_request() {
    simulate(|| {
        let (_server, mut connection) = (open_server(8), connect());
        let whole = request_to_add();
        let (begin, end) = whole.split_at(whole.len() / 2);
        assert_eq!(ask(&mut connection, &[&whole, begin].concat()).last(), Some(&1));
        assert_eq!(ask(&mut connection, end).last(), Some(&2));
    });
}

#[test]
fn half_closed_connection_gets_all_its_responses() {
    simulate(|| {
        let server = open_server(8);
        server.call(add(&"x".repeat(MIB))).unwrap();
        let mut connection = connect();
        // The state is larger than the buffers of the socket, so the server has to wait until the client reads.
        // A second read behind it might be refused as busy.
        let states = request(0, &READ_STATE);
        connection.write_all(&[request_to_add().repeat(100), states].concat()).unwrap();
        connection.shutdown(Shutdown::Write).unwrap();
        let (added, states): (Vec<_>, Vec<_>) =
            (0..101).map(|_| response(&mut connection).unwrap().1).partition(|answer| answer[1] == APPLIED);
        assert!(added.iter().map(|added| added[added.len() - 1]).eq(1..=100));
        assert!(states.iter().all(|state| state[1] == READ && state.len() > MIB));
        assert_eq!(connection.read(&mut [0]).unwrap(), 0, "then the server closes the connection");
    });
}

#[test]
fn idle_and_stalled_connections_are_evicted() {
    simulate(|| {
        let _server = open_server(4);
        let mut slow = [(); 20].map(|()| connect());
        slow[16..].iter_mut().for_each(|it| it.write_all(&frame(REQUEST, &[7; 100])[..50]).unwrap());
        sleep(MILLISECOND);
        let clients: Vec<_> = (0..50).map(|_| Client::<Words>::new([ADDRESS])).collect();
        for (count, client) in (1..).zip(&clients) {
            assert_eq!(takes_ms(0..10, || client.call(add("a"))), Ok(count));
        }
        assert_eq!(clients[0].call(add("a")).unwrap(), 51, "it connects again");
    });
}

#[test]
fn idle_connections_do_not_delay_clients() {
    simulate(|| {
        let _server = open_server(2_000);
        let idle: Vec<_> = (0..1_000).map(|_| connect()).collect();
        assert_eq!(add_promptly(), 1);
        // All of them are still served.
        for mut connection in idle {
            assert_eq!(ask(&mut connection, &request(0, b"?"))[1], NOT_UNDERSTOOD);
        }
    });
}

#[test]
fn unfinished_requests_take_a_bounded_amount_of_memory() {
    simulate(|| {
        let builder = insecure_server(ADDRESS).configure(|config| {
            (config.raft.max_entry_bytes, config.raft.max_message_bytes) = (MIB / 2, MIB / 2);
            config.tcp.max_message_bytes = MIB;
            (config.max_clients, config.max_client_bytes) = (Some(100), 8 * MIB);
        });
        let _server = builder.start(Words::default()).unwrap();
        let almost = frame(REQUEST, &vec![7; MIB])[..MIB].to_vec();
        let mut connections: Vec<_> = (0..12).map(|_| connect()).collect();
        // The server may have closed some by then.
        connections.iter_mut().for_each(|connection| drop(connection.write_all(&almost)));
        connections.iter().for_each(|connection| connection.set_nonblocking(true).unwrap());
        let would_block = |error: io::Error| error.kind() == io::ErrorKind::WouldBlock;
        let is_open = |&(mut it): &&TcpStream| it.read(&mut [0]).is_err_and(would_block);
        wait_until("the server has closed most of them", || connections.iter().filter(is_open).count() <= 5);
        assert_eq!(add_promptly(), 1);
    });
}

/// Returns what the server sends before it closes the connection too, which it must do at once.
fn send_and_close(mut connection: TcpStream, bytes: &[u8]) -> Vec<u8> {
    connection.write_all(bytes).unwrap();
    connection.shutdown(Shutdown::Write).unwrap();
    let mut received = Vec::new();
    // The connection may be reset.
    let _read = takes_ms(0..1, || connection.read_to_end(&mut received));
    received
}

#[test]
fn server_survives_arbitrary_bytes() {
    simulate(|| {
        let server = open_server(100);
        let mut random = 7u64;
        let mut next = |below: usize| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            usize::try_from(random >> 33).unwrap() % below
        };
        // The server answers requests of every kind with arbitrary contents.
        let mut connection = connect();
        for _ in 0..3_000 {
            let mut body = vec![1, u8::try_from(next(17)).unwrap()];
            let (length, below) = (next(30), [4, 256][next(2)]);
            body.extend((0..length).map(|_| u8::try_from(next(below)).unwrap()));
            ask(&mut connection, &request(0, &body));
        }
        // The server closes the connection after invalid frames, and after frames that clients must not send.
        let cut_off = frame(REQUEST, b"x").repeat(2)[..15].to_vec();
        for bytes in [frame(1, b"message"), frame(99, b""), vec![0xff; 100], cut_off] {
            send_and_close(connect(), &bytes);
        }
        let before = server.query(count("a")).unwrap();
        assert_eq!(add_promptly(), before + 1);
    });
}

/// A caller without the secret gets no information.
#[test]
fn caller_without_the_secret_is_rejected() {
    simulate(|| {
        let server = single_server();
        for said in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 64], b"quorate\n", &hello(4)] {
            let told = send_and_close(dial(), said);
            assert!(told.len() <= 64, "{told:?}");
        }
        assert_eq!(server.call(add("a")).unwrap(), 1);
    });
}

#[test]
fn local_reads_fail_over_from_always_busy_server() {
    const BUSY_ADDRESS: &str = "127.0.0.1:7999";
    const BUSY: [u8; 4] = [1, 3, 4, 0];
    simulate(|| {
        let listener = TcpListener::bind(BUSY_ADDRESS).unwrap();
        let _busy_server = spawn(move || {
            let mut client = accept(&listener);
            // The client dials again to compare cluster IDs. A busy server still completes handshakes.
            let _second_handshake = spawn(move || drop(accept(&listener)));
            let mut header = [0; 9];
            while client.read_exact(&mut header).is_ok() {
                let mut body = vec![0; u32::from_be_bytes(header[4..8].try_into().unwrap()) as usize];
                client.read_exact(&mut body).unwrap();
                if header[8] == REQUEST {
                    client.write_all(&frame(RESPONSE, &[&body[..8], &BUSY].concat())).unwrap();
                }
            }
        });
        let client = Client::<Words>::new([BUSY_ADDRESS, ADDRESS]).with_consistency(Consistency::Local);
        let mut query = client.query_async(count("a"));
        sleep(SECOND);
        let _server = open_server(8);
        assert_eq!(takes_ms(1_500..3_000, || query.wait(TIMEOUT)), Ok(0));
    });
}
