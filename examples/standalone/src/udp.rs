//! Runs three nodes over UDP using only Quorate's core, once with prost and once with serde encoding.
//!
//! Each node keeps proposing its own ID until it is applied. The third node starts late, so it needs a
//! snapshot.

use std::{
    collections::BTreeSet,
    error::Error,
    net::{SocketAddr, UdpSocket},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use quorate_consensus::{
    Bytes, BytesMut, Config, Envelope, MemStorage, NodeId, RawNode, StorageWriter as _, discard_logger, wire,
};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const TICK: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Prost,
    Serde,
}

impl Encoding {
    fn encode(self, envelope: &Envelope) -> Result<Vec<u8>> {
        match self {
            Self::Prost => {
                let mut bytes = BytesMut::new();
                wire::encode(envelope, &mut bytes)?;
                Ok(bytes.into())
            }
            Self::Serde => Ok(postcard::to_vec(envelope)?),
        }
    }

    fn decode(self, bytes: &[u8]) -> Result<Envelope> {
        match self {
            Self::Prost => Ok(wire::decode(Bytes::copy_from_slice(bytes))?),
            Self::Serde => Ok(postcard::from_bytes(bytes)?),
        }
    }
}

struct Cluster {
    encoding: Encoding,
    addresses: Vec<SocketAddr>,
    /// Number of nodes that have applied the first two IDs. `have_three` counts those that have applied all
    /// three.
    have_two: AtomicUsize,
    have_three: AtomicUsize,
}

fn main() -> Result<()> {
    for encoding in [Encoding::Prost, Encoding::Serde] {
        let sockets = (0..3).map(|_| UdpSocket::bind("127.0.0.1:0")).collect::<std::io::Result<Vec<_>>>()?;
        let addresses = sockets.iter().map(UdpSocket::local_addr).collect::<std::io::Result<_>>()?;
        let cluster = &Cluster { encoding, addresses, have_two: 0.into(), have_three: 0.into() };
        let restores = thread::scope(|scope| {
            let threads: Vec<_> = (1..)
                .zip(sockets)
                .map(|(id, socket)| scope.spawn(move || run(id, &socket, cluster)))
                .collect();
            threads
                .into_iter()
                .map(|thread| thread.join().expect("node panicked"))
                .collect::<Result<Vec<_>>>()
        })?;
        assert!(restores[2] > 0, "n3 caught up without a snapshot");
        println!(
            "{encoding:?}: three nodes applied the same three commands, and n3 caught up from a snapshot"
        );
    }
    Ok(())
}

/// Runs a node until all nodes have applied all commands. Returns the number of snapshots it restored.
fn run(id: u8, socket: &UdpSocket, cluster: &Cluster) -> Result<usize> {
    let mut storage = MemStorage::with_voters([1, 2, 3].map(NodeId));
    let config = Config::new(NodeId(id.into()));
    let mut node = RawNode::new(config, storage.clone(), discard_logger())?;
    let mut state = BTreeSet::new();
    let mut restores = 0;
    let mut buffer = [0; 65_536];
    let began = Instant::now();
    let mut next_tick = Instant::now();
    socket.set_read_timeout(Some(TICK))?;
    while cluster.have_three.load(Relaxed) < 3 {
        if began.elapsed() > Duration::from_secs(120) {
            return Err(format!("n{id} is stuck: {:?}", node.status()).into());
        }
        let is_late = id == 3 && cluster.have_two.load(Relaxed) < 2;
        match socket.recv(&mut buffer) {
            Ok(length) if !is_late => node.step(cluster.encoding.decode(&buffer[..length])?)?,
            Ok(_) | Err(_) => {}
        }
        if !is_late && Instant::now() >= next_tick {
            node.tick();
            next_tick = Instant::now() + TICK;
            if !state.contains(&id) {
                let _rejected_without_leader = node.propose(vec![id]);
            }
        }
        let before = state.len();
        while node.has_ready() {
            let mut ready = node.ready()?;
            for envelope in &ready.messages {
                let to = cluster.addresses[usize::try_from(envelope.to.0)? - 1];
                socket.send_to(&cluster.encoding.encode(envelope)?, to)?;
            }
            storage.write(&ready)?;
            if let Some(snapshot) = ready.restore.take() {
                state = snapshot.data.to_bytes()?.into_iter().collect();
                restores += 1;
            }
            state.extend(ready.commands().flat_map(|entry| entry.data().clone()));
            node.advance(ready);
        }
        if let Some(snapshot) = node.create_snapshot(node.applied(), Vec::from_iter(state.iter().copied()))? {
            node.release_entries(snapshot.last.index);
            storage.compact(snapshot, 0)?;
        }
        for (count, nodes) in [(2, &cluster.have_two), (3, &cluster.have_three)] {
            nodes.fetch_add(usize::from(before < count && state.len() >= count), Relaxed);
        }
    }
    Ok(restores)
}
