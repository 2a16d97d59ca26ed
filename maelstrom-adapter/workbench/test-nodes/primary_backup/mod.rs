//! A small `lin-kv` cluster that survives faults. It is correct by default, and can have one of several known
//! bugs.
//!
//! One node is the primary and has the store. The others forward their requests to it. With `--rotate-ms`,
//! the primary regularly passes its store to the next node. There is no consensus: if the primary is paused
//! or cut off, the cluster waits. With `--data-dir`, a killed node continues with its earlier data.

mod memory;
mod node;
mod store;

use std::io::{BufRead as _, BufWriter, Write as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use crossbeam_channel::{Receiver, RecvTimeoutError};

use memory::MemoryFile;
use node::Node;

#[derive(Args)]
pub(crate) struct Options {
    /// The bug of the node [default: none].
    #[arg(long, value_enum)]
    bug: Option<Bug>,
    /// After this number of milliseconds, the next node becomes the primary [default: never, or 300 with a
    /// bug that needs it].
    #[arg(long)]
    rotate_ms: Option<u64>,
    /// The directory for the data that the node needs after it was killed [default: none].
    #[arg(long)]
    data_dir: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Bug {
    /// The primary passes on the store as it was when it became the primary.
    LostOnLeaderChange,
    /// A node stores nothing in its directory.
    ForgetsAll,
    /// A node stores the data while it is the primary, but not that it has passed this role on. This is as if
    /// a Raft node stored its log and forgot its vote.
    ForgetsHandOver,
}

/// How often the node checks its timers.
const TICK: Duration = Duration::from_millis(5);

pub(crate) fn run(options: Options) -> maelstrom::Result {
    let needs_rotation = matches!(options.bug, Some(Bug::LostOnLeaderChange | Bug::ForgetsHandOver));
    let default_rotation = needs_rotation.then_some(300);
    let rotation = options.rotate_ms.or(default_rotation).map(Duration::from_millis);
    let (sender, lines) = crossbeam_channel::unbounded();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    let directory = options.data_dir.filter(|_| options.bug != Some(Bug::ForgetsAll));
    let memory = directory.map(|directory| MemoryFile::in_directory(&directory));
    Ok(serve(&lines, Node::new(options.bug, rotation), memory)?)
}

/// Handles lines until stdin ends.
fn serve(lines: &Receiver<String>, mut node: Node, mut memory: Option<MemoryFile>) -> std::io::Result<()> {
    if let Some(memory) = &memory {
        node.recall(memory.load()?);
    }
    let mut out = BufWriter::new(std::io::stdout().lock());
    let mut next_tick = Instant::now();
    loop {
        match lines.recv_deadline(next_tick) {
            Ok(line) => {
                node.receive(&line);
                lines.try_iter().for_each(|line| node.receive(&line));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
        if Instant::now() >= next_tick {
            node.tick(Instant::now());
            next_tick = Instant::now() + TICK;
        }
        if let Some(file) = &mut memory
            && let Some(memory) = node.memory()
        {
            file.save(&memory)?;
        }
        for line in node.drain() {
            writeln!(out, "{line}")?;
        }
        out.flush()?;
    }
}
