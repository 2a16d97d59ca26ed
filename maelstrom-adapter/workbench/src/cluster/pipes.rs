//! The threads for the pipes of a node: one reads its stdout, one writes its stdin, and one stores its
//! stderr.
//!
//! The router never uses a pipe directly. So a node that does not read, because it is paused or slow, cannot
//! block the others.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read, Write};
use std::ops::Range;
use std::process::{ChildStderr, ChildStdin, ChildStdout};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

use crate::{
    cluster::node_names::Names,
    network::{
        Message, Place,
        wire::{Line, excerpt, parse_line},
    },
};

/// What the reader thread of a node tells the router.
pub(crate) enum FromNode {
    /// Lines that arrived together.
    Lines(NodeLines),
    /// The node has written something invalid. Nothing more is read from it.
    Violation(String),
    /// The node has closed its stdout.
    Ended(Origin),
}

/// The process that has written something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) node: usize,
    /// Counts how often the node was started. Output of an earlier process may still arrive.
    pub(crate) life: u64,
}

/// The queue from all reader threads to the router. It is a plain queue, because a channel that spins before
/// it sleeps would take processor time from the nodes.
#[derive(Default)]
pub(crate) struct Inbox {
    news: Mutex<Vec<FromNode>>,
    is_filled: Condvar,
}

impl Inbox {
    fn put(&self, news: FromNode) {
        self.news.lock().push(news);
        self.is_filled.notify_one();
    }

    /// Returns everything in the queue. Waits for something until `deadline`.
    pub(crate) fn take(&self, deadline: Instant) -> Vec<FromNode> {
        let mut news = self.news.lock();
        while news.is_empty() && !self.is_filled.wait_until(&mut news, deadline).timed_out() {}
        std::mem::take(&mut *news)
    }
}

/// Lines of one node that arrived together.
pub(crate) struct NodeLines {
    pub(crate) speaker: Origin,
    pub(crate) arrival: Instant,
    pub(crate) bytes: Arc<Vec<u8>>,
    pub(crate) lines: Vec<Line>,
}

impl NodeLines {
    /// Returns a part of the batch as text.
    pub(crate) fn text(&self, range: &Range<usize>) -> &str {
        // The reader thread has checked that this is UTF-8.
        std::str::from_utf8(&self.bytes[range.clone()]).unwrap_or_default()
    }

    /// Returns one of the lines as a message of this node.
    pub(crate) fn message(&self, line: &Line, to: Place) -> Message {
        let (range, body) = (line.range.clone(), line.body.clone());
        let (from, bytes) = (Place::Node(self.speaker.node), Arc::clone(&self.bytes));
        Message { from, to, bytes, range, body, number: 0 }
    }
}

/// Reads the stdout of a node until it ends.
pub(crate) fn read_stdout(mut stdout: ChildStdout, speaker: Origin, names: &Names, inbox: &Inbox) {
    let mut chunk = vec![0; 1 << 16];
    let mut unfinished: Vec<u8> = Vec::new();
    loop {
        let count = match stdout.read(&mut chunk) {
            Ok(count) if count > 0 => count,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Ok(_) | Err(_) => break,
        };
        let arrival = Instant::now();
        let Some(newline) = chunk[..count].iter().rposition(|byte| *byte == b'\n') else {
            unfinished.extend_from_slice(&chunk[..count]);
            continue;
        };
        let mut bytes = std::mem::take(&mut unfinished);
        bytes.extend_from_slice(&chunk[..=newline]);
        unfinished.extend_from_slice(&chunk[newline + 1..count]);
        let news = match parse_lines(&bytes, speaker.node, names) {
            Ok(lines) => FromNode::Lines(NodeLines { speaker, arrival, bytes: Arc::new(bytes), lines }),
            Err(violation) => FromNode::Violation(violation),
        };
        let is_violation = matches!(news, FromNode::Violation(_));
        inbox.put(news);
        if is_violation {
            return;
        }
    }
    inbox.put(FromNode::Ended(speaker));
}

fn parse_lines(bytes: &[u8], node: usize, names: &Names) -> Result<Vec<Line>, String> {
    let mut lines = Vec::new();
    let mut start = 0;
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        if !line.trim_ascii().is_empty() {
            let text = std::str::from_utf8(line).map_err(|error| {
                let text = String::from_utf8_lossy(line);
                format!("{} wrote a line that is no text ({error}): {}", names.of(node), excerpt(&text))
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

    /// Closes the node's stdin after everything was written.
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

/// Writes to the stdin of a node until the queue is closed or the node has ended.
pub(crate) fn fill_stdin(mut stdin: ChildStdin, outbox: &Outbox) {
    let mut bytes = Vec::new();
    while outbox.take(&mut bytes) {
        if stdin.write_all(&bytes).is_err() {
            // The node has ended. The thread that reads its stdout reports this.
            return;
        }
    }
}

/// Stores the stderr of a node in `log`, and shows it if `is_shown` is true.
pub(crate) fn keep_stderr(stderr: ChildStderr, name: &str, mut log: File, is_shown: bool) {
    let mut reader = BufReader::new(stderr);
    let mut line = Vec::new();
    while reader.read_until(b'\n', &mut line).is_ok_and(|count| count > 0) {
        // If the log cannot be written, the test continues without it.
        let _ = log.write_all(&line);
        if is_shown {
            let _ = write!(std::io::stderr().lock(), "{name}: {}", String::from_utf8_lossy(&line));
        }
        line.clear();
    }
}
