//! The thread that sends snapshots to one peer. It runs only while snapshots are pending. Each snapshot uses
//! its own connection, so that it never blocks heartbeats.
//!
//! A transfer continues as long as the receiver makes progress, however slowly. If the connection breaks, the
//! thread reports the failure to the node, which offers the same snapshot again. The receiver then reports
//! how much it already has.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::{BufMut, BytesMut};
use slog::{debug, info};

use crate::{
    connect_error::ConnectError,
    connection::{Connection, WriteHalf},
    consensus::{Message, SnapshotStatus, wire},
    deadline::Deadline,
    env::{
        Instant,
        channel::{RecvTimeoutError, bounded},
        sync::Mutex,
        thread,
    },
    flow_control::FlowControl,
    frame::{self, Frame, FrameError, FrameReader, HEADER_LENGTH, Kind},
    health::event,
    hello::Purpose,
    outbound::dial,
    peer::{Peer, queue::GroupMessage, writer::TooLarge},
    snapshot::{prefix::Prefix, source::Source},
    state::Shared,
    statistics::{Dropped, add},
    util::backoff::Backoff,
};

/// The minimum interval between progress reports to the node and to the receiver.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The size of the offset that precedes the data of each piece.
const POSITION_BYTES: usize = 8;
/// The initial window for [`FlowControl::new`].
const INITIAL_WINDOW: u64 = 16 << 10;
/// The read size for skipping data that the receiver already has.
const SKIP_BYTES: usize = 256 << 10;

/// Queues `snapshot` for `peer`, unless a snapshot for the same group is already being sent.
pub(crate) fn start(shared: &Arc<Shared>, peer: &Arc<Peer>, snapshot: GroupMessage) {
    peer.drop_messages(Dropped::Superseded, peer.snapshot.put(snapshot).into());
    if !peer.snapshot.needs_thread() {
        return;
    }
    let name = shared.thread_name(&format!("snap-{}", peer.id));
    let backoff = shared.backoff(peer.id.0);
    let own = (Arc::clone(shared), Arc::clone(peer));
    if let Err(error) = shared.threads.supervise(name, backoff, move || run(&own.0, &own.1)) {
        // Drop the snapshots without a failure report, which would make the node retry immediately. It
        // retries after its timeout instead.
        while peer.snapshot.take().is_some() {}
        record_failure(peer, &SendError::Thread(error));
    }
}

fn record_failure(peer: &Peer, error: &SendError) {
    add(&peer.counters.snapshots_failed, 1);
    let id = peer.id;
    let address = peer.address();
    event!(
        peer.conditions,
        "snapshot_not_sent",
        "cannot send a snapshot to {id} at {address}, retrying: {error}"
    );
}

/// Sends snapshots to `peer` until none are pending or the peer is closed.
fn run(shared: &Arc<Shared>, peer: &Peer) {
    // If a snapshot is still marked as in progress, this thread panicked while sending it. Report it as
    // failed.
    if let Some(snapshot) = peer.snapshot.finish() {
        shared.report_snapshot(&snapshot, SnapshotStatus::Failure);
    }
    let mut backoff = peer.snapshot_backoff.lock();
    while let Some(snapshot) = peer.snapshot.take()
        && !peer.is_closed()
    {
        let end = send(shared, peer, &snapshot, &mut backoff);
        peer.snapshot.finish();
        match end {
            Ok(bytes) => {
                add(&peer.counters.snapshots_sent, 1);

                info!(peer.logger, "{} received a snapshot of {bytes} bytes", peer.id);
                shared.report_snapshot(&snapshot, SnapshotStatus::Finish);
            }
            Err(SendError::Superseded) => {
                debug!(peer.logger, "abandoning snapshot transfer in favor of a snapshot from a newer term");
            }
            Err(_) if peer.is_closed() => {}
            Err(error) => {
                record_failure(peer, &error);
                // Back off before reporting, because the node retries as soon as it gets the report.
                shared.threads.sleep(backoff.next());
                shared.report_snapshot(&snapshot, SnapshotStatus::Failure);
            }
        }
    }
}

/// An error sending a snapshot.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("the snapshot cannot be read: {0}; check this node's disk")]
    Unreadable(io::Error),
    #[error("cannot connect: {0}")]
    Dial(#[from] ConnectError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    #[error("a snapshot of {0} bytes exceeds the peer's limit; raise max_snapshot_bytes on the peer")]
    NoRoom(u64),
    #[error("cannot start a thread: {0}; raise the thread limit")]
    Thread(io::Error),
    #[error("the snapshot is from an earlier term")]
    Superseded,
}

impl From<io::Error> for SendError {
    fn from(error: io::Error) -> Self {
        Self::Frame(FrameError::Broken(error))
    }
}

/// Sends one snapshot, or the part that the receiver lacks, and waits for the acknowledgment. Returns the
/// snapshot's data size in bytes.
fn send(
    shared: &Arc<Shared>,
    peer: &Peer,
    message: &GroupMessage,
    backoff: &mut Backoff,
) -> Result<u64, SendError> {
    let Message::SnapshotRequest { snapshot, .. } = &message.envelope.message else {
        return Err(SendError::Superseded);
    };
    let mut source = Source::open(&snapshot.data).map_err(SendError::Unreadable)?;
    let (connection, limits, _open) = dial(shared, peer, Purpose::Snapshot)?;
    let Connection { reading, writing } = connection.blocking(shared.options.timeout)?;
    let output = Arc::new(Output { writing: Mutex::new(writing), is_reading_source: AtomicBool::new(false) });
    let mut stream = Stream {
        shared,
        peer,
        message,
        output: &output,
        answers: FrameReader::new(reading, Prefix::ENCODED_BYTES),
        buffer: BytesMut::new(),
        next_report: Deadline::after(Duration::ZERO),
        max_piece: limits.max_message_bytes.saturating_sub(POSITION_BYTES).max(1),
    };
    stream.head(source.size(), limits.max_message_bytes)?;
    let held = stream.receive(source.size())?;
    {
        let (running, ended) = bounded::<()>(0);
        let own = Arc::clone(shared);
        let pinged = Arc::clone(&output);
        let reported = message.clone();
        let ping = move || {
            while ended.recv_timeout(REPORT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if pinged.ping_if_reading() {
                    own.report_snapshot(&reported, SnapshotStatus::InProgress);
                }
            }
        };
        let name = shared.thread_name(&format!("ping-{}", peer.id));
        // Ignore a spawn failure: without pings, the transfer fails only if the source is slow.
        let pinger = thread::spawn(name, ping).map(thread::JoinGuard::new);
        // The channel sender is dropped first, which stops the thread before it is joined.
        let _running = (running, pinger);
        output.while_reading(|| skip(&mut source, held))?;
        if source.prefix() == held {
            if held.bytes > 0 {
                debug!(peer.logger, "resuming a partial snapshot transfer"; "bytes" => held.bytes);
            }
        } else {
            source = output.while_reading(|| Source::open(&snapshot.data))?;
        }
        stream.data(&mut source, backoff)?;
    }
    stream.end(&source)?;
    Ok(source.size())
}

/// Reads the part that the receiver already has, to compare its checksum.
fn skip(source: &mut Source, held: Prefix) -> io::Result<()> {
    let mut skipped = vec![0; SKIP_BYTES];
    let end = held.bytes.min(source.size());
    while source.position() < end {
        let bytes = usize::try_from(end - source.position()).map_or(SKIP_BYTES, |left| left.min(SKIP_BYTES));
        source.read(&mut skipped[..bytes])?;
    }
    Ok(())
}

/// The write half of a snapshot connection. The disk or state machine may take a long time to produce the
/// next chunk, so a second thread sends pings to keep the receiver from timing out.
struct Output {
    writing: Mutex<WriteHalf>,
    is_reading_source: AtomicBool,
}

impl Output {
    /// Calls `read` to read snapshot data, with pings enabled until it returns.
    fn while_reading<T>(&self, read: impl FnOnce() -> io::Result<T>) -> Result<T, SendError> {
        self.is_reading_source.store(true, Ordering::Relaxed);
        let result = read();
        self.is_reading_source.store(false, Ordering::Relaxed);
        result.map_err(SendError::Unreadable)
    }

    /// Sends a ping if snapshot data is being read. Returns whether one was sent.
    fn ping_if_reading(&self) -> bool {
        self.is_reading_source.load(Ordering::Relaxed)
            && self.writing.lock().send_frame(Kind::Ping, &[0; 8]).is_ok()
    }
}

/// The sender's side of the connection.
struct Stream<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
    message: &'a GroupMessage,
    output: &'a Output,
    answers: FrameReader,
    buffer: BytesMut,
    next_report: Deadline,
    /// The maximum size of a piece that the peer accepts.
    max_piece: usize,
}

impl Stream<'_> {
    /// Sends the `SnapshotHead` frame.
    fn head(&mut self, size: u64, max: usize) -> Result<(), SendError> {
        let start = frame::begin(&mut self.buffer);
        self.buffer.put_u32(self.message.group.0);
        self.buffer.put_u64(size);
        wire::encode_without_data(&self.message.envelope, &mut self.buffer);
        let bytes = self.buffer.len() - HEADER_LENGTH;
        if bytes > max {
            return Err(TooLarge { bytes, max }.into());
        }
        Ok(self.send(start, Kind::SnapshotHead)?)
    }

    /// Sends the remaining data. The amount of unacknowledged data is limited by [`FlowControl`].
    fn data(&mut self, source: &mut Source, backoff: &mut Backoff) -> Result<(), SendError> {
        let election_timeout = self.shared.options.overrides.election_timeout;
        let mut flow_control = FlowControl::new(INITIAL_WINDOW, source.position(), election_timeout);
        while flow_control.arrived < source.size() {
            if self.peer.snapshot.is_superseded() {
                return Err(SendError::Superseded);
            }
            if source.left() > 0 && flow_control.has_room() {
                self.chunk(source, flow_control.piece())?;
                flow_control.on_sent(source.position(), Instant::now());
                continue;
            }
            let held = self.receive(source.size())?;
            if flow_control.on_answer(held.bytes, Instant::now()).is_some() {
                backoff.reset();
            }
            self.report_progress();
        }
        Ok(())
    }

    fn chunk(&mut self, source: &mut Source, bytes: u64) -> Result<(), SendError> {
        let bytes = usize::try_from(bytes.min(source.left()))
            .map_or(self.max_piece, |bytes| bytes.min(self.max_piece));
        let start = frame::begin(&mut self.buffer);
        self.buffer.put_u64(source.position());
        self.buffer.put_bytes(0, bytes);
        let piece = &mut self.buffer[start + HEADER_LENGTH + POSITION_BYTES..];
        self.output.while_reading(|| source.read(piece))?;
        Ok(self.send(start, Kind::SnapshotChunk)?)
    }

    /// Sends the checksum of all data. The receiver then checks it and delivers the snapshot to its node.
    fn end(&mut self, source: &Source) -> Result<(), SendError> {
        let start = frame::begin(&mut self.buffer);
        self.buffer.put_u32(source.prefix().checksum);
        self.send(start, Kind::SnapshotEnd)?;
        let answer = self.answers.read_next()?.kind;
        if answer == Kind::SnapshotReceived { Ok(()) } else { Err(FrameError::Misplaced(answer).into()) }
    }

    /// Reports progress to the node, at most once per [`REPORT_INTERVAL`].
    fn report_progress(&mut self) {
        if self.next_report.has_passed() {
            self.next_report = Deadline::after(REPORT_INTERVAL);
            self.shared.report_snapshot(self.message, SnapshotStatus::InProgress);
        }
    }

    fn send(&mut self, start: usize, kind: Kind) -> io::Result<()> {
        frame::end(&mut self.buffer, start, kind);
        self.output.writing.lock().send(&self.buffer)?;
        add(&self.peer.counters.bytes_sent, self.buffer.len());
        self.buffer.clear();
        Ok(())
    }

    /// Waits for the receiver to report how much data it has.
    fn receive(&mut self, size: u64) -> Result<Prefix, SendError> {
        let Frame { kind, body } = self.answers.read_next()?;
        match Prefix::decode(&body) {
            Some(held) if kind == Kind::SnapshotWanted => Ok(held),
            _ if kind == Kind::SnapshotRejected => Err(SendError::NoRoom(size)),
            _ => Err(FrameError::Misplaced(kind).into()),
        }
    }
}
