//! A small `lin-kv` cluster that survives faults. It is correct by default and has several bugs that can be
//! enabled.
//!
//! The primary owns the store, and the other nodes forward requests to it. With `--rotate-ms`, the primary
//! periodically transfers the store to the next node. There is no consensus: the cluster is unavailable while
//! the primary is paused or partitioned. With `--data-dir`, a killed node recovers its state on restart.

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
    /// The bug to enable [default: none].
    #[arg(long, value_enum)]
    bug: Option<Bug>,
    /// The interval in milliseconds at which the primary role moves to the next node [default: never, or 300
    /// if the bug requires rotation].
    #[arg(long)]
    rotate_ms: Option<u64>,
    /// The directory for state that must survive a kill [default: none].
    #[arg(long)]
    data_dir: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Bug {
    /// The primary transfers the store without the writes it accepted as primary.
    LostOnLeaderChange,
    /// Nodes do not persist anything.
    ForgetsAll,
    /// A node persists the store while it is the primary, but not the fact that it transferred the role. This
    /// resembles a Raft node that persists its log but not its vote.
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

/// Handles input lines until stdin is closed.
fn serve(lines: &Receiver<String>, mut node: Node, mut memory: Option<MemoryFile>) -> std::io::Result<()> {
    if let Some(memory) = &memory {
        node.recover(memory.load()?);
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
