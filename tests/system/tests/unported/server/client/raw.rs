//! Tests servers with callers that do not behave like the library's clients.

use std::{
    env, fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    process,
    time::Instant,
};

use super::*;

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

/// Answers the hello of a client, like a server without a secret.
pub(super) fn accept(client: &mut TcpStream) {
    client.read_exact(&mut [0; 64]).unwrap();
    client.write_all(&hello(0)).unwrap();
}

/// Connects to a server as a client. The test can then send arbitrary bytes.
pub(super) fn connect(address: &str) -> TcpStream {
    let mut connection = TcpStream::connect(address).unwrap();
    connection.write_all(&hello(4)).unwrap();
    let mut answer = [0; 64];
    connection.read_exact(&mut answer).unwrap();
    assert_eq!((&answer[..8], answer[10]), (&b"quorate\n"[..], 0), "it is welcome");
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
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

/// Returns a request that adds a word, as described in `docs/wire-format.md`.
fn request_to_add(word: &str) -> Vec<u8> {
    request_to_propose(&quorate::typed::encode(&add(word)).unwrap())
}

fn request_to_propose(command: &[u8]) -> Vec<u8> {
    // 0x30 is a command that needs no session. The leader fills in the 16 bytes of its timestamp.
    let command = [&[0x30][..], &[0; 16], command].concat();
    // This proposes one command to the main group.
    let mut message = vec![1, 0, 1, 0, 1];
    prost::encode_length_delimiter(command.len(), &mut message).unwrap();
    request(0, &[message, command].concat())
}

/// Proposes any bytes as a command, and returns the answer.
pub(super) fn propose(connection: &mut TcpStream, command: &[u8]) -> Vec<u8> {
    connection.write_all(&request_to_propose(command)).unwrap();
    answer(connection).unwrap()
}

/// Reads the next response, without its id.
fn answer(connection: &mut TcpStream) -> io::Result<Vec<u8>> {
    Ok(response_with_id(connection)?.1)
}

fn response_with_id(connection: &mut TcpStream) -> io::Result<(u64, Vec<u8>)> {
    let mut header = [0; 9];
    connection.read_exact(&mut header)?;
    if header[8] == PONG {
        return response_with_id(connection);
    }
    assert_eq!(header[8], RESPONSE);
    let length = u32::from_be_bytes(header[4..8].try_into().unwrap());
    let mut body = vec![0; length.try_into().unwrap()];
    connection.read_exact(&mut body)?;
    let (id, message) = body.split_first_chunk().unwrap();
    Ok((u64::from_be_bytes(*id), message.to_vec()))
}

/// Starts a server without a secret that serves at most `max_clients` clients.
fn open_server(data: &Path, address: &str, max_clients: usize) -> Server<Words> {
    let builder =
        Server::open(data).listen(address).configure(|config| config.max_clients = Some(max_clients));
    builder.start(Words::default()).unwrap().with_timeout(PATIENCE)
}

fn open_client(address: &str) -> Client<Words> {
    Client::<Words>::builder([address]).timeout(PATIENCE).connect()
}

#[test]
fn commands_keep_their_order_and_each_response_has_the_id_of_its_request() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = open_server(data.path(), &address, 8);
    // A server refuses commands until it leads.
    server.call(add("b")).unwrap();
    let mut connection = connect(&address);
    // A command has to be written to the disk. The server knows at once that it does not understand the other request.
    let pairs = (1..=120).flat_map(|id| [request_to_add("a"), request(id, b"?")].concat());
    connection.write_all(&pairs.collect::<Vec<_>>()).unwrap();
    let (added, refused): (Vec<_>, Vec<_>) =
        (0..240).map(|_| response_with_id(&mut connection).unwrap()).partition(|(id, _)| *id == 0);
    assert!(
        added.iter().map(|(_, added)| (added[1], added[added.len() - 1])).eq((1..=120).map(|n| (APPLIED, n)))
    );
    assert!(
        refused.iter().map(|(id, refused)| (*id, refused[1])).eq((1..=120).map(|id| (id, NOT_UNDERSTOOD)))
    );
}

/// Like a client behind a proxy, this caller can reach only one server.
#[test]
fn a_server_without_a_replica_forwards_a_request_unless_it_was_forwarded_already() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let builder = |address| Server::open(directory(data.path(), address)).listen(address).cluster(&addresses);
    let servers = start([builder(&addresses[0]), builder(&addresses[1])]).map(Result::unwrap);
    let orders = servers[1].group("orders").on(&addresses[1..]).timeout(PATIENCE).start(Words::default());
    orders.unwrap().with_timeout(PATIENCE).call(add("a")).unwrap();
    wait_until("the first server knows the group", || !servers[0].groups().is_empty());
    let mut connection = connect(&addresses[0]);
    // These are the requests for a group and for a forwarded one, with a linearizable read of the whole state of group 2.
    for (kind, expected) in [(&[1, 0][..], READ), (&[1, 3, 4], NO_REPLICA)] {
        connection.write_all(&request(0, &[kind, &[2, 1, 1, 2, 0, 0]].concat())).unwrap();
        assert_eq!(answer(&mut connection).unwrap()[1], expected);
    }
}

#[test]
fn an_answer_does_not_wait_for_half_a_request_that_follows() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = open_server(data.path(), &address, 8);
    // A server refuses commands until it leads.
    server.call(add("b")).unwrap();
    let mut connection = connect(&address);
    let whole = request_to_add("a");
    let (begin, end) = whole.split_at(whole.len() / 2);
    connection.write_all(&[&whole, begin].concat()).unwrap();
    assert_eq!(answer(&mut connection).unwrap().last(), Some(&1));
    connection.write_all(end).unwrap();
    assert_eq!(answer(&mut connection).unwrap().last(), Some(&2));
}

#[test]
fn a_client_that_sends_no_more_is_answered_to_the_end() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = open_server(data.path(), &address, 8);
    for letter in 'a'..'i' {
        server.call(add(&letter.to_string().repeat(1 << 20))).unwrap();
    }
    let mut connection = connect(&address);
    // The state is larger than the buffers of the socket, so the server has to wait until the client reads.
    // A second read behind it might be refused as busy.
    let states = request(0, &READ_STATE);
    connection.write_all(&[request_to_add("a").repeat(100), states].concat()).unwrap();
    connection.shutdown(Shutdown::Write).unwrap();
    let (added, states): (Vec<_>, Vec<_>) =
        (0..101).map(|_| answer(&mut connection).unwrap()).partition(|answer| answer[1] == APPLIED);
    assert!(added.iter().map(|added| added[added.len() - 1]).eq(1..=100));
    assert!(states.iter().all(|state| state[1] == READ && state.len() > 8 << 20));
    assert_eq!(connection.read(&mut [0]).unwrap(), 0, "then the server closes the connection");
}

#[test]
fn idle_connections_make_room_for_others() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let _server = open_server(data.path(), &address, 8);
    let clients: Vec<_> = (0..50).map(|_| open_client(&address)).collect();
    for (count, client) in (1..).zip(&clients) {
        assert_eq!(client.call(add("a")).unwrap(), count);
    }
    assert_eq!(clients[0].call(add("a")).unwrap(), 51, "it connects again");
}

#[test]
fn a_thousand_idle_connections_hold_up_nobody() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let _server = open_server(data.path(), &address, 2_000);
    let idle: Vec<_> = (0..1_000).map(|_| connect(&address)).collect();
    let client = open_client(&address);
    for count in 1..=100 {
        assert_eq!(client.call(add("a")).unwrap(), count);
    }
    // All of them are still served.
    for mut connection in idle {
        connection.write_all(&request(0, b"?")).unwrap();
        assert_eq!(answer(&mut connection).unwrap()[1], NOT_UNDERSTOOD);
    }
}

/// The variable that tells the other process of the next test where the server is.
const ADDRESS: &str = "QUORATE_TEST_IDLE_AT";

/// Measures the cost of 10,000 idle connections. Another process has their other ends, because each end needs a file
/// descriptor.
///
/// `cargo test -p quorate --test nodes ten_thousand -- --ignored --nocapture`
#[test]
#[ignore = "needs 10,100 file descriptors (`ulimit -n`), and prints what it measures"]
fn ten_thousand_idle_connections_hold_up_nobody() {
    const COUNT: usize = 10_000;
    if let Ok(address) = env::var(ADDRESS) {
        let _idle: Vec<_> = (0..COUNT).map(|_| connect(&address)).collect();
        println!("connected");
        // Wait until the other process closes the pipe.
        return drop(io::stdin().read_to_end(&mut Vec::new()));
    }
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let _server = open_server(data.path(), &address, COUNT + 10);
    let client = open_client(&address);
    let measure = |what: &str| {
        let begin = Instant::now();
        (0..1_000).for_each(|_| assert_eq!(client.query(Command::Count("a".into())).unwrap(), 0));
        let (read, busy) = (begin.elapsed() / 1_000, processor_time());
        thread::sleep(Duration::from_secs(5));
        let busy = (processor_time() - busy) / 5;
        println!(
            "{what}: {read:.0?} a read, {busy:.1?} of a processor each second while idle, {} MiB",
            memory() >> 20
        );
    };
    measure("no idle connection");
    let mut other = process::Command::new(env::current_exe().unwrap());
    let name = "server::client::raw::ten_thousand_idle_connections_hold_up_nobody";
    other.args([name, "--exact", "--ignored", "--nocapture"]).env(ADDRESS, &address);
    let mut other = other.stdin(process::Stdio::piped()).stdout(process::Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(other.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().ends_with("connected")));
    measure("10,000 idle connections");
    drop(other.stdin.take());
    assert!(other.wait().unwrap().success());
}

/// Returns the processor time that this process has used.
fn processor_time() -> Duration {
    let stat = fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
    Duration::from_millis(fields.map(|ticks| ticks.parse::<u64>().unwrap() * 10).sum())
}

/// Returns the memory of this process, in bytes.
fn memory() -> u64 {
    let pages = fs::read_to_string("/proc/self/statm").unwrap();
    pages.split(' ').nth(1).unwrap().parse::<u64>().unwrap() * 4_096
}

#[test]
fn whoever_never_finishes_a_request_makes_room_too() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let _server = open_server(data.path(), &address, 4);
    let half = |connection: &mut TcpStream| connection.write_all(&frame(REQUEST, &[7; 100])[..50]).unwrap();
    let mut slow: Vec<_> = (0..20).map(|_| connect(&address)).collect();
    slow.iter_mut().skip(16).for_each(half);
    assert_eq!(open_client(&address).call(add("a")).unwrap(), 1);
}

#[test]
fn unfinished_requests_take_a_bounded_amount_of_memory() {
    const LARGEST: usize = 1 << 20;
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let small = |config: &mut quorate::server::ServerConfig| {
        (config.raft.max_entry_bytes, config.raft.max_message_bytes) = (LARGEST / 2, LARGEST / 2);
        config.tcp.max_message_bytes = LARGEST;
        (config.max_clients, config.max_client_bytes) = (Some(100), 8 * LARGEST);
    };
    let _server =
        Server::open(data.path()).listen(&address).configure(small).start(Words::default()).unwrap();
    let almost = frame(REQUEST, &vec![7; LARGEST])[..LARGEST].to_vec();
    let mut connections: Vec<_> = (0..12).map(|_| connect(&address)).collect();
    // The server may have closed some by then.
    connections.iter_mut().for_each(|connection| drop(connection.write_all(&almost)));
    connections.iter().for_each(|connection| connection.set_nonblocking(true).unwrap());
    let is_closed = |connection: &mut TcpStream| !matches!(connection.read(&mut [0]), Err(error) if error.kind() == io::ErrorKind::WouldBlock);
    wait_until("the server has closed most of them", || {
        connections.retain_mut(|connection| !is_closed(connection));
        connections.len() <= 5
    });
    assert_eq!(open_client(&address).call(add("a")).unwrap(), 1);
}

#[test]
fn whoever_never_reads_an_answer_holds_up_nobody_else() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = open_server(data.path(), &address, 100);
    server.call(add(&"x".repeat(1 << 20))).unwrap();
    // Each client requests the whole state a hundred times.
    let requests = request(0, &READ_STATE).repeat(100);
    let mut deaf: Vec<_> = (0..10).map(|_| connect(&address)).collect();
    deaf.iter_mut().for_each(|connection| connection.write_all(&requests).unwrap());
    assert_eq!(open_client(&address).call(add("a")).unwrap(), 1);
    let state = answer(&mut deaf[0]).unwrap();
    assert!(state[1] == READ && state.len() > 1 << 20);
}

#[test]
fn arbitrary_bytes_harm_nobody() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = open_server(data.path(), &address, 100);
    let mut random = 7u64;
    let mut next = |below: usize| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(random >> 33).unwrap() % below
    };
    // The server answers requests of every kind with arbitrary contents.
    let mut connection = connect(&address);
    for _ in 0..3_000 {
        let mut body = vec![1, u8::try_from(next(17)).unwrap()];
        let (length, below) = (next(30), [4, 256][next(2)]);
        body.extend((0..length).map(|_| u8::try_from(next(below)).unwrap()));
        connection.write_all(&request(0, &body)).unwrap();
        answer(&mut connection).unwrap_or_else(|error| panic!("{error} after {body:?}"));
    }
    // The server closes the connection after invalid frames, and after frames that clients must not send.
    for said in
        [frame(1, b"message"), frame(99, b""), vec![0xff; 100], frame(REQUEST, b"x").repeat(2)[..15].to_vec()]
    {
        let mut connection = connect(&address);
        connection.write_all(&said).unwrap();
        connection.shutdown(Shutdown::Write).unwrap();
        // The connection may be reset.
        let _read = connection.read_to_end(&mut Vec::new());
    }
    let before = server.read(|words| words.0.get("a").copied().unwrap_or_default()).unwrap();
    assert_eq!(open_client(&address).call(add("a")).unwrap(), before + 1);
}

/// A caller without the secret gets no information.
#[test]
fn a_caller_without_the_secret_is_refused() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = server(data.path(), &address).start(Words::default()).unwrap();
    for said in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 64], b"quorate\n", &hello(4)] {
        let mut stranger = TcpStream::connect(&address).unwrap();
        stranger.write_all(said).unwrap();
        stranger.shutdown(Shutdown::Write).unwrap();
        let mut told = Vec::new();
        // The connection may be reset.
        let _read = stranger.read_to_end(&mut told);
        assert!(told.len() <= 64, "{told:?}");
    }
    assert_eq!(server.call(add("a")).unwrap(), 1);
}
