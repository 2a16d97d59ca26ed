//! A node's I/O threads: one reads its stdout, one writes its stdin, and one logs its stderr.
//!
//! The router never accesses a pipe directly, so a paused or slow node cannot block the others.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read, Write};
use std::ops::Range;
use std::process::{ChildStderr, ChildStdin, ChildStdout};
use std::sync::Arc;
use std::time::Instant;

use maelstrom::raw::LINE_BYTES_MAX;
use parking_lot::{Condvar, Mutex};

use crate::{
    cluster::node_names::Names,
    network::{
        Message, Place,
        wire::{Line, excerpt, parse_line},
    },
};

/// The length at which a line on a node's stderr is truncated.
const LOG_LINE_BYTES_MAX: usize = 1 << 20;

/// The number of bytes in the [`Inbox`] above which the reader threads wait for the router.
const INBOX_BYTES_MAX: usize = 16 << 20;

/// An event sent from a node's reader thread to the router.
pub(crate) enum FromNode {
    /// Lines that arrived together.
    Lines(NodeLines),
    /// The node wrote invalid output. The reader thread stops after this event.
    Violation(String),
    /// The node closed its stdout.
    Ended(Origin),
}

/// Identifies the process that produced some output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) node: usize,
    /// The node's start count. Output from an earlier process may still arrive after a restart.
    pub(crate) life: u64,
}

/// The queue from all reader threads to the router. It is not a channel, because channels spin before
/// sleeping, which takes CPU time away from the nodes.
#[derive(Default)]
pub(crate) struct Inbox {
    content: Mutex<InboxContent>,
    is_filled: Condvar,
    has_room: Condvar,
}

#[derive(Default)]
struct InboxContent {
    news: Vec<FromNode>,
    bytes: usize,
    is_closed: bool,
}

impl Inbox {
    /// Queues an event. Blocks while the queue is full, which slows a node that outpaces the router.
    fn put(&self, news: FromNode) {
        let mut content = self.content.lock();
        while content.bytes > INBOX_BYTES_MAX && !content.is_closed {
            self.has_room.wait(&mut content);
        }
        if content.is_closed {
            return;
        }
        if let FromNode::Lines(batch) = &news {
            content.bytes += batch.bytes.len();
        }
        content.news.push(news);
        self.is_filled.notify_one();
    }

    /// Drains the queue, waiting until `deadline` if it is empty.
    pub(crate) fn take(&self, deadline: Instant) -> Vec<FromNode> {
        let mut content = self.content.lock();
        while content.news.is_empty() && !self.is_filled.wait_until(&mut content, deadline).timed_out() {}
        content.bytes = 0;
        self.has_room.notify_all();
        std::mem::take(&mut content.news)
    }

    /// Discards all further events, so that no reader thread waits for a router that has finished.
    pub(crate) fn close(&self) {
        self.content.lock().is_closed = true;
        self.has_room.notify_all();
    }
}

/// A batch of lines read from one node.
pub(crate) struct NodeLines {
    pub(crate) origin: Origin,
    pub(crate) arrival: Instant,
    pub(crate) bytes: Arc<Vec<u8>>,
    pub(crate) lines: Vec<Line>,
}

impl NodeLines {
    /// Returns a slice of the batch as a string.
    pub(crate) fn text(&self, range: &Range<usize>) -> &str {
        // The reader thread already validated the UTF-8.
        std::str::from_utf8(&self.bytes[range.clone()]).unwrap_or_default()
    }

    /// Converts a line in the batch to a message from this node.
    pub(crate) fn message(&self, line: &Line, to: Place) -> Message {
        let (range, body) = (line.range.clone(), line.body.clone());
        let (from, bytes) = (Place::Node(self.origin.node), Arc::clone(&self.bytes));
        Message { from, to, bytes, range, body, number: 0 }
    }
}

/// Reads a node's stdout until EOF.
pub(crate) fn read_stdout(mut stdout: ChildStdout, origin: Origin, names: &Names, inbox: &Inbox) {
    let mut chunk = vec![0; 1 << 16];
    let mut unfinished: Vec<u8> = Vec::new();
    loop {
        let count = match stdout.read(&mut chunk) {
            Ok(count) if count > 0 => count,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Ok(_) | Err(_) => break,
        };
        let arrival = Instant::now();
        // Only the first line in the chunk can be longer than the chunk.
        let line_end = chunk[..count].iter().position(|byte| *byte == b'\n').unwrap_or(count);
        if unfinished.len() + line_end > LINE_BYTES_MAX {
            let name = names.of(origin.node);
            let limit = LINE_BYTES_MAX >> 20;
            inbox.put(FromNode::Violation(format!("{name} wrote a line longer than {limit} MiB")));
            return;
        }
        let Some(newline) = chunk[..count].iter().rposition(|byte| *byte == b'\n') else {
            unfinished.extend_from_slice(&chunk[..count]);
            continue;
        };
        let mut bytes = std::mem::take(&mut unfinished);
        bytes.extend_from_slice(&chunk[..=newline]);
        unfinished.extend_from_slice(&chunk[newline + 1..count]);
        let news = match parse_lines(&bytes, origin.node, names) {
            Ok(lines) => FromNode::Lines(NodeLines { origin, arrival, bytes: Arc::new(bytes), lines }),
            Err(violation) => FromNode::Violation(violation),
        };
        let is_violation = matches!(news, FromNode::Violation(_));
        inbox.put(news);
        if is_violation {
            return;
        }
    }
    inbox.put(FromNode::Ended(origin));
}

fn parse_lines(bytes: &[u8], node: usize, names: &Names) -> Result<Vec<Line>, String> {
    let mut lines = Vec::new();
    let mut start = 0;
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        if !line.trim_ascii().is_empty() {
            let text = std::str::from_utf8(line).map_err(|error| {
                let text = String::from_utf8_lossy(line);
                format!(
                    "{} wrote a line that is not valid UTF-8 ({error}): {}",
                    names.of(node),
                    excerpt(&text)
                )
            })?;
            lines.extend(parse_line(text, start, node, names)?);
        }
        start += line.len();
    }
    Ok(lines)
}

/// The queue for a node's stdin.
#[derive(Default)]
pub(crate) struct Outbox {
    content: Mutex<OutboxContent>,
    is_filled: Condvar,
}

#[derive(Default)]
struct OutboxContent {
    bytes: Vec<u8>,
    messages: usize,
    is_closed: bool,
}

impl Outbox {
    /// Appends messages, and empties `bytes`.
    pub(crate) fn append(&self, bytes: &mut Vec<u8>, messages: usize) {
        let mut content = self.content.lock();
        if content.bytes.is_empty() {
            std::mem::swap(&mut content.bytes, bytes);
        } else {
            content.bytes.append(bytes);
        }
        content.messages += messages;
        self.is_filled.notify_one();
    }

    /// Returns how many messages the writer thread has not taken yet.
    pub(crate) fn waiting(&self) -> usize {
        self.content.lock().messages
    }

    /// Returns how many bytes the writer thread has not taken yet.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.content.lock().bytes.len()
    }

    /// Closes the node's stdin once the queue is drained.
    pub(crate) fn close(&self) {
        self.content.lock().is_closed = true;
        self.is_filled.notify_one();
    }

    /// Waits for messages, and moves all of them to `bytes`. Returns false if the queue is closed and empty.
    fn take(&self, bytes: &mut Vec<u8>) -> bool {
        bytes.clear();
        let mut content = self.content.lock();
        while content.bytes.is_empty() {
            if content.is_closed {
                return false;
            }
            self.is_filled.wait(&mut content);
        }
        std::mem::swap(&mut content.bytes, bytes);
        content.messages = 0;
        true
    }
}

/// Writes to a node's stdin until the queue is closed or the node exits.
pub(crate) fn fill_stdin(mut stdin: ChildStdin, outbox: &Outbox) {
    let mut bytes = Vec::new();
    while outbox.take(&mut bytes) {
        if stdin.write_all(&bytes).is_err() {
            // The node exited. Its stdout reader thread reports that.
            return;
        }
    }
}

/// Copies a node's stderr to `log`, and also prints it if `is_shown` is true.
pub(crate) fn keep_stderr(stderr: ChildStderr, name: &str, mut log: File, is_shown: bool) {
    let mut reader = BufReader::new(stderr);
    let mut line = Vec::new();
    let read_bytes_max = LOG_LINE_BYTES_MAX as u64 + 1;
    while reader.by_ref().take(read_bytes_max).read_until(b'\n', &mut line).is_ok_and(|count| count > 0) {
        let is_too_long = line.len() > LOG_LINE_BYTES_MAX && !line.ends_with(b"\n");
        if is_too_long {
            line.truncate(LOG_LINE_BYTES_MAX);
            let marker = format!("… (line truncated at {} MiB)\n", LOG_LINE_BYTES_MAX >> 20);
            line.extend_from_slice(marker.as_bytes());
        }
        // If the log cannot be written, the test continues without it.
        let _ = log.write_all(&line);
        if is_shown {
            let _ = write!(std::io::stderr().lock(), "{name}: {}", String::from_utf8_lossy(&line));
        }
        line.clear();
        if is_too_long && reader.skip_until(b'\n').is_err() {
            return;
        }
    }
}
