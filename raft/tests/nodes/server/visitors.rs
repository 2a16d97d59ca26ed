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
const ANSWER: u8 = 12;

/// The kinds of answers that the tests wait for: the second byte of each.
const APPLIED: u8 = 4;
const STATE: u8 = 6;
const NOT_UNDERSTOOD: u8 = 12;

/// Returns a greeting without an identity, as described in `docs/wire-format.md`.
fn greeting(word: u8) -> Vec<u8> {
    let mut greeting = Vec::from(*b"quorate\n");
    greeting.extend([0, 1, word, 0]);
    greeting.resize(44, 0);
    greeting.extend((16u32 << 20).to_be_bytes());
    greeting.extend(3_000u32.to_be_bytes());
    greeting.resize(60, 0);
    greeting.extend(crc32fast::hash(&greeting).to_be_bytes());
    greeting
}

/// Answers the greeting of a client, like a server without a secret.
pub(super) fn welcome(client: &mut TcpStream) {
    client.read_exact(&mut [0; 64]).unwrap();
    client.write_all(&greeting(0)).unwrap();
}

/// Connects to a server as a client. The test can then send arbitrary bytes.
pub(super) fn visit(address: &str) -> TcpStream {
    let mut visitor = TcpStream::connect(address).unwrap();
    visitor.write_all(&greeting(4)).unwrap();
    let mut answer = [0; 64];
    visitor.read_exact(&mut answer).unwrap();
    assert_eq!((&answer[..8], answer[10]), (&b"quorate\n"[..], 0), "it is welcome");
    visitor.set_read_timeout(Some(PATIENCE)).unwrap();
    visitor
}

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut frame = u32::try_from(body.len()).unwrap().to_be_bytes().to_vec();
    frame.push(kind);
    frame.extend(body);
    [&crc32fast::hash(&frame).to_be_bytes()[..], &frame].concat()
}

/// Returns a request that adds a word, as described in `docs/wire-format.md`.
fn request_to_add(word: &str) -> Vec<u8> {
    request_to_propose(&quorate::typed::encode(&add(word)).unwrap())
}

fn request_to_propose(command: &[u8]) -> Vec<u8> {
    // 0x30 is a command that needs no session. The leader fills in the 16 bytes of its timestamp.
    let command = [&[0x30][..], &[0; 16], command].concat();
    // 5 is a command for the log.
    let mut request = vec![1, 5];
    prost::encode_length_delimiter(command.len(), &mut request).unwrap();
    frame(REQUEST, &[request, command].concat())
}

/// Proposes any bytes as a command, and returns the answer.
pub(super) fn propose(visitor: &mut TcpStream, command: &[u8]) -> Vec<u8> {
    visitor.write_all(&request_to_propose(command)).unwrap();
    answer(visitor).unwrap()
}

/// Reads the next answer.
fn answer(visitor: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut header = [0; 9];
    visitor.read_exact(&mut header)?;
    if header[8] == PONG {
        return answer(visitor);
    }
    assert_eq!(header[8], ANSWER);
    let length = u32::from_be_bytes(header[4..8].try_into().unwrap());
    let mut body = vec![0; length.try_into().unwrap()];
    visitor.read_exact(&mut body)?;
    Ok(body)
}

/// Starts a server without a secret that serves at most `max_clients` clients.
fn open_server(data: &Path, address: &str, max_clients: usize) -> Server<Words> {
    let builder = Server::open(data).listen(address).tune(|tuning| tuning.max_clients = Some(max_clients));
    builder.start(Words::default()).unwrap().with_timeout(PATIENCE)
}

fn open_client(address: &str) -> Client<Words> {
    Client::<Words>::of([address]).timeout(PATIENCE).connect()
}

#[test]
fn answers_come_in_the_order_of_the_requests() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = open_server(data.path(), &address, 8);
    // A server refuses commands until it leads.
    server.call(add("b")).unwrap();
    let mut visitor = visit(&address);
    // A command has to be written to the disk. The server knows at once that it does not understand the other request.
    let pair = [request_to_add("a"), frame(REQUEST, b"?")].concat();
    visitor.write_all(&pair.repeat(120)).unwrap();
    for count in 1..=120 {
        let added = answer(&mut visitor).unwrap();
        assert_eq!((added[1], added.last()), (APPLIED, Some(&count)), "{added:?}");
        assert_eq!(answer(&mut visitor).unwrap()[1], NOT_UNDERSTOOD);
    }
}

#[test]
fn an_answer_does_not_wait_for_half_a_request_that_follows() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = open_server(data.path(), &address, 8);
    // A server refuses commands until it leads.
    server.call(add("b")).unwrap();
    let mut visitor = visit(&address);
    let request = request_to_add("a");
    let (begin, end) = request.split_at(request.len() / 2);
    visitor.write_all(&[&request, begin].concat()).unwrap();
    assert_eq!(answer(&mut visitor).unwrap().last(), Some(&1));
    visitor.write_all(end).unwrap();
    assert_eq!(answer(&mut visitor).unwrap().last(), Some(&2));
}

#[test]
fn a_client_that_sends_no_more_is_answered_to_the_end() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = open_server(data.path(), &address, 8);
    for letter in 'a'..'i' {
        server.call(add(&letter.to_string().repeat(1 << 20))).unwrap();
    }
    let mut visitor = visit(&address);
    // The state is larger than the buffers of the socket, so the server has to wait until the client reads.
    let states = frame(REQUEST, &[1, 7]).repeat(3);
    visitor.write_all(&[request_to_add("a").repeat(100), states].concat()).unwrap();
    visitor.shutdown(Shutdown::Write).unwrap();
    for count in 1..=100 {
        assert_eq!(answer(&mut visitor).unwrap().last(), Some(&count));
    }
    (0..3).for_each(|_| assert_eq!(answer(&mut visitor).unwrap()[1], STATE));
    assert_eq!(visitor.read(&mut [0]).unwrap(), 0, "then the server closes the connection");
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
    let idle: Vec<_> = (0..1_000).map(|_| visit(&address)).collect();
    let client = open_client(&address);
    for count in 1..=100 {
        assert_eq!(client.call(add("a")).unwrap(), count);
    }
    // All of them are still served.
    for mut visitor in idle {
        visitor.write_all(&frame(REQUEST, b"?")).unwrap();
        assert_eq!(answer(&mut visitor).unwrap()[1], NOT_UNDERSTOOD);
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
        let _idle: Vec<_> = (0..COUNT).map(|_| visit(&address)).collect();
        println!("connected");
        // Wait until the other process closes the pipe.
        return drop(io::stdin().read_to_end(&mut Vec::new()));
    }
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let _server = open_server(data.path(), &address, COUNT + 10);
    let client = open_client(&address);
    let measure = |what: &str| {
        let begin = Instant::now();
        (0..1_000).for_each(|_| assert_eq!(client.look(Command::Count("a".into())).unwrap(), 0));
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
    let name = "server::visitors::ten_thousand_idle_connections_hold_up_nobody";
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
    let half = |visitor: &mut TcpStream| visitor.write_all(&frame(REQUEST, &[7; 100])[..50]).unwrap();
    let mut slow: Vec<_> = (0..20).map(|_| visit(&address)).collect();
    slow.iter_mut().skip(16).for_each(half);
    assert_eq!(open_client(&address).call(add("a")).unwrap(), 1);
}

#[test]
fn unfinished_requests_take_a_bounded_amount_of_memory() {
    const LARGEST: usize = 1 << 20;
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let small = |tuning: &mut quorate::server::Tuning| {
        (tuning.config.max_entry_bytes, tuning.config.max_message_bytes) = (LARGEST / 2, LARGEST / 2);
        tuning.tcp.max_message_bytes = LARGEST;
        tuning.max_clients = Some(100);
    };
    let _server = Server::open(data.path()).listen(&address).tune(small).start(Words::default()).unwrap();
    let almost = frame(REQUEST, &vec![7; LARGEST])[..LARGEST].to_vec();
    let mut visitors: Vec<_> = (0..40).map(|_| visit(&address)).collect();
    // The server may have closed some by then.
    visitors.iter_mut().for_each(|visitor| drop(visitor.write_all(&almost)));
    visitors.iter().for_each(|visitor| visitor.set_nonblocking(true).unwrap());
    let is_closed = |visitor: &mut TcpStream| !matches!(visitor.read(&mut [0]), Err(error) if error.kind() == io::ErrorKind::WouldBlock);
    wait_until("the server has closed most of them", || {
        visitors.retain_mut(|visitor| !is_closed(visitor));
        visitors.len() <= 17
    });
    assert_eq!(open_client(&address).call(add("a")).unwrap(), 1);
}

#[test]
fn whoever_never_reads_an_answer_holds_up_nobody_else() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = open_server(data.path(), &address, 100);
    server.call(add(&"x".repeat(1 << 20))).unwrap();
    // Each client requests the whole state a hundred times.
    let requests = frame(REQUEST, &[1, 7]).repeat(100);
    let mut deaf: Vec<_> = (0..10).map(|_| visit(&address)).collect();
    deaf.iter_mut().for_each(|visitor| visitor.write_all(&requests).unwrap());
    assert_eq!(open_client(&address).call(add("a")).unwrap(), 1);
    let state = answer(&mut deaf[0]).unwrap();
    assert!(state[1] == STATE && state.len() > 1 << 20);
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
    let mut visitor = visit(&address);
    for _ in 0..3_000 {
        let mut body = vec![1, u8::try_from(next(11)).unwrap()];
        let (length, below) = (next(30), [4, 256][next(2)]);
        body.extend((0..length).map(|_| u8::try_from(next(below)).unwrap()));
        visitor.write_all(&frame(REQUEST, &body)).unwrap();
        answer(&mut visitor).unwrap_or_else(|error| panic!("{error} after {body:?}"));
    }
    // The server closes the connection after invalid frames, and after frames that clients must not send.
    for said in
        [frame(1, b"message"), frame(99, b""), vec![0xff; 100], frame(REQUEST, b"x").repeat(2)[..15].to_vec()]
    {
        let mut visitor = visit(&address);
        visitor.write_all(&said).unwrap();
        visitor.shutdown(Shutdown::Write).unwrap();
        // The connection may be reset.
        let _read = visitor.read_to_end(&mut Vec::new());
    }
    let before = server.read(|words| words.0.get("a").copied().unwrap_or_default()).unwrap();
    assert_eq!(open_client(&address).call(add("a")).unwrap(), before + 1);
}

/// A caller without the secret gets no information.
#[test]
fn strangers_are_shown_the_door() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = server(data.path(), &address).start(Words::default()).unwrap();
    for said in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 64], b"quorate\n", &greeting(4)] {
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
