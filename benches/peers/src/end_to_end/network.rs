//! Loopback endpoints for servers, with an optional proxy that adds WAN latency.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    thread,
    time::{Duration, Instant},
};

/// One port of a server.
pub(super) struct Endpoint {
    /// The address at which the server listens.
    pub(super) listen: String,
    /// The address at which clients and the other servers reach it.
    pub(super) advertise: String,
    _proxy: Option<Proxy>,
}

/// Returns endpoints at which no server listens yet. Unless `round_trip` is zero, each is behind a proxy.
pub(super) fn endpoints(count: usize, round_trip: Duration) -> io::Result<Vec<Endpoint>> {
    // Keep all ports bound until the last one is chosen, so that they are distinct.
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<Vec<_>>>()?;
    let mut endpoints = Vec::new();
    for listener in &listeners {
        let listen = listener.local_addr()?;
        let proxy = if round_trip.is_zero() { None } else { Some(Proxy::start(listen, round_trip / 2)?) };
        let advertise = proxy.as_ref().map_or(listen, |proxy| proxy.address);
        endpoints.push(Endpoint {
            listen: listen.to_string(),
            advertise: advertise.to_string(),
            _proxy: proxy,
        });
    }
    Ok(endpoints)
}

/// A TCP proxy that adds latency in both directions. It keeps reading while earlier bytes are delayed, so the
/// latency does not limit the bandwidth.
struct Proxy {
    address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
}

struct Chunk {
    due: Instant,
    bytes: Vec<u8>,
}

impl Proxy {
    fn start(server: SocketAddr, delay: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let proxy = Self { address: listener.local_addr()?, is_stopped: Arc::default() };
        let is_stopped = Arc::clone(&proxy.is_stopped);
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept() {
                if is_stopped.load(Ordering::SeqCst) {
                    break;
                }
                // If the server is not listening yet, the client sees a closed connection, and tries again.
                let _connected = connect(&client, server, delay);
            }
        });
        Ok(proxy)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        // This wakes the thread that accepts connections.
        let _connected = TcpStream::connect(self.address);
    }
}

fn connect(client: &TcpStream, server: SocketAddr, delay: Duration) -> io::Result<()> {
    let server = &TcpStream::connect(server)?;
    for (from, to) in [(client, server), (server, client)] {
        let from = from.try_clone()?;
        let to = to.try_clone()?;
        to.set_nodelay(true)?;
        let (sender, receiver) = channel();
        thread::spawn(move || read_chunks(from, &sender, delay));
        thread::spawn(move || write_chunks(to, &receiver));
    }
    Ok(())
}

fn read_chunks(mut from: TcpStream, chunks: &Sender<Chunk>, delay: Duration) {
    let mut buffer = vec![0; 256 << 10];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let chunk = Chunk { due: Instant::now() + delay, bytes: buffer[..count].to_vec() };
        if chunks.send(chunk).is_err() {
            break;
        }
    }
}

fn write_chunks(mut to: TcpStream, chunks: &Receiver<Chunk>) -> io::Result<()> {
    for chunk in chunks {
        thread::sleep(chunk.due.saturating_duration_since(Instant::now()));
        to.write_all(&chunk.bytes)?;
    }
    to.shutdown(Shutdown::Write)
}
