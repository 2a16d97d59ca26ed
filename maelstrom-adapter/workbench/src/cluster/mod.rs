//! Manages all nodes: starts, initializes, kills and restarts them, and ends them with the run.

pub(crate) mod init;
pub(crate) mod node_binary;
pub(crate) mod node_names;
pub(crate) mod pipes;
pub(crate) mod process;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::{
    cluster::{
        pipes::{FromNode, Inbox, Origin},
        process::{NodeProgram, Process},
    },
    error::Error,
    network::wire::{Answer, Body, INIT_CLIENT, init_body, parse_answer, request_line},
    report::store::Store,
};

/// How long nodes have to answer `init`.
pub(crate) const INIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long nodes have to end by themselves after their stdin was closed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// All nodes.
pub(crate) struct Cluster {
    program: NodeProgram,
    /// The message that nodes get after `init`, each time that they are started.
    setup_request: Option<Body>,
    nodes: Vec<Node>,
    inbox: Arc<Inbox>,
}

struct Node {
    log_path: PathBuf,
    data_directory: PathBuf,
    /// Counts how often the node was started, from 1.
    life: u64,
    state: State,
    process: Process,
}

/// The state of a node since its last start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// It has received `init` or the introduction, and must answer before this deadline.
    Starting {
        deadline: Instant,
        awaited: Awaited,
    },
    Up,
    Killed,
}

/// The next reply that is expected from a starting node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Awaited {
    Init,
    Introduction,
}

/// A reply without fields of its own.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acknowledgement {
    #[serde(rename = "type")]
    _kind: IgnoredAny,
}

impl Cluster {
    /// Starts all nodes, and sends them `init` and then the `setup_request`. They end with the calling
    /// thread.
    pub(crate) fn start(
        program: NodeProgram,
        setup_request: Option<Body>,
        store: &Store,
    ) -> Result<Self, Error> {
        let count = program.names.count();
        let nodes = Vec::with_capacity(count);
        let mut cluster = Self { program, setup_request, nodes, inbox: Arc::default() };
        for node in 0..count {
            let name = cluster.name(node).to_owned();
            let log_path = store.logs().join(format!("{name}.log"));
            let data_directory = store.data().join(name);
            if cluster.program.data_directory_flag.is_some() {
                let failed = |source| Error::Store { path: data_directory.clone(), source };
                fs::create_dir_all(&data_directory).map_err(failed)?;
            }
            let speaker = Origin { node, life: 1 };
            let process =
                start_process(&cluster.program, &data_directory, speaker, &log_path, &cluster.inbox)?;
            cluster.nodes.push(Node { log_path, data_directory, life: 1, state: State::Killed, process });
        }
        (0..count).for_each(|node| cluster.send_init(node));
        Ok(cluster)
    }

    /// Returns the output of the nodes. Waits for some until `deadline`.
    pub(crate) fn news(&self, deadline: Instant) -> Vec<FromNode> {
        self.inbox.take(deadline)
    }

    /// Queues a line for a node; `flush` sends it. Returns false if it is dropped, because the node was
    /// killed, or is paused and has too many waiting messages.
    pub(crate) fn send(&mut self, node: usize, line: &[u8]) -> bool {
        let node = &mut self.nodes[node];
        node.state != State::Killed && node.process.send(line)
    }

    /// Passes all queued lines to the writer threads.
    pub(crate) fn flush(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.process.flush());
    }

    /// Pauses a node.
    pub(crate) fn pause(&mut self, node: usize) {
        self.nodes[node].process.pause();
    }

    /// Continues a paused node.
    pub(crate) fn resume(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.process.resume();
        if let State::Starting { deadline, .. } = &mut node.state {
            *deadline = Instant::now() + INIT_TIMEOUT;
        }
    }

    /// Kills a node.
    pub(crate) fn kill(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.process.kill();
        node.state = State::Killed;
    }

    /// Starts a killed node again with the same directory, and sends it `init`.
    ///
    /// # Errors
    /// The same as for [`start`](Self::start).
    pub(crate) fn restart(&mut self, node: usize) -> Result<(), Error> {
        let speaker = Origin { node, life: self.nodes[node].life + 1 };
        let killed = &mut self.nodes[node];
        // The process has to be gone before its files can be used again.
        killed.process.end();
        let (data_directory, log_path) = (&killed.data_directory, &killed.log_path);
        killed.process = start_process(&self.program, data_directory, speaker, log_path, &self.inbox)?;
        killed.life = speaker.life;
        self.send_init(node);
        Ok(())
    }

    /// Returns the name of a node.
    pub(crate) fn name(&self, node: usize) -> &str {
        self.program.names.of(node)
    }

    fn send_init(&mut self, node: usize) {
        let body = init_body(node, &self.program.names);
        self.tell(node, Awaited::Init, body);
    }

    fn tell(&mut self, node: usize, awaited: Awaited, body: Body) {
        let msg_id = message_id(self.nodes[node].life, awaited);
        let (line, _) = request_line(INIT_CLIENT, self.name(node), msg_id, body);
        let node = &mut self.nodes[node];
        node.state = State::Starting { deadline: Instant::now() + INIT_TIMEOUT, awaited };
        node.process.send(line.as_bytes());
    }

    /// Handles a node's answer to `init` or to the introduction. Returns true when the node has confirmed
    /// everything.
    ///
    /// # Errors
    ///
    /// Describes what is wrong with the answer.
    pub(crate) fn confirmed(&mut self, node: usize, in_reply_to: u64, body: &str) -> Result<bool, String> {
        let State::Starting { awaited, .. } = self.nodes[node].state else { return Ok(false) };
        let name = self.name(node);
        let setup_request = self.setup_request.as_ref();
        let asked = match (awaited, setup_request.and_then(|body| body.get("type")).and_then(Value::as_str)) {
            (Awaited::Introduction, Some(kind)) => kind,
            (Awaited::Init | Awaited::Introduction, _) => "init",
        };
        let msg_id = message_id(self.nodes[node].life, awaited);
        if in_reply_to != msg_id {
            return Err(format!(
                "{name} was asked to {asked} with msg_id {msg_id}, and replied to {in_reply_to}: {body}"
            ));
        }
        match parse_answer::<Acknowledgement>(body, asked) {
            Ok(Answer::Ok(_)) => {}
            Ok(Answer::Error { code, text }) => {
                return Err(format!("{name} refused {asked} with error {code} ({text})"));
            }
            Err(problem) => {
                return Err(format!("{name} wrote a malformed reply to {asked} ({problem}): {body}"));
            }
        }
        match setup_request.filter(|_| awaited == Awaited::Init).cloned() {
            Some(setup_request) => self.tell(node, Awaited::Introduction, setup_request),
            None => self.nodes[node].state = State::Up,
        }
        Ok(self.nodes[node].state == State::Up)
    }

    /// Returns whether a node is still running since this start.
    pub(crate) fn lives(&self, node: usize, life: u64) -> bool {
        let node = &self.nodes[node];
        node.life == life && node.state != State::Killed
    }

    /// Returns a node that has not confirmed everything yet, if there is one.
    pub(crate) fn any_starting(&self) -> Option<usize> {
        self.nodes.iter().position(|node| matches!(node.state, State::Starting { .. }))
    }

    /// Returns the next deadline for a starting node, with the node. A paused node has no deadline, because
    /// it cannot answer.
    pub(crate) fn time_until_deadline(&self) -> Option<(Instant, usize)> {
        let deadline = |(number, node): (usize, &Node)| match node.state {
            State::Starting { deadline, .. } if !node.process.is_paused() => Some((deadline, number)),
            State::Starting { .. } | State::Up | State::Killed => None,
        };
        self.nodes.iter().enumerate().filter_map(deadline).min()
    }

    /// Describes how a node has ended that has closed its stdout.
    pub(crate) fn reap(&mut self, node: usize) -> String {
        let deadline = Instant::now() + Duration::from_millis(500);
        let process = &mut self.nodes[node].process;
        let status = process.wait_until(deadline);
        process.wait_for_log(deadline);
        match status {
            Some(status) => status.to_string(),
            None => "it closed its stdout but goes on running".to_owned(),
        }
    }

    /// Returns the last lines that a node wrote to stderr.
    pub(crate) fn stderr_tail(&self, node: usize) -> String {
        const LINES: usize = 20;
        let bytes = fs::read(&self.nodes[node].log_path).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        match lines.len() {
            0 => "(it wrote nothing)".to_owned(),
            count => lines[count.saturating_sub(LINES)..].join("\n"),
        }
    }

    /// Closes the stdin of all nodes, so that they end, and kills those that do not.
    pub(crate) fn shut_down(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.process.ask_to_end());
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        for node in &mut self.nodes {
            if node.process.wait_until(deadline).is_none() {
                node.process.end();
            }
            node.process.wait_for_log(deadline);
        }
    }
}

/// Returns a message id that is different for each start.
fn message_id(life: u64, awaited: Awaited) -> u64 {
    2 * life - u64::from(awaited == Awaited::Init)
}

/// Starts the process of a node. The log file has the stderr of all its processes, one after another.
fn start_process(
    program: &NodeProgram,
    data_directory: &Path,
    speaker: Origin,
    log_path: &Path,
    inbox: &Arc<Inbox>,
) -> Result<Process, Error> {
    let log = open_log(log_path, speaker.life)
        .map_err(|source| Error::Store { path: log_path.to_owned(), source })?;
    Process::start(program, data_directory, speaker, log, inbox)
        .map_err(|source| Error::Start { node: program.names.of(speaker.node).to_owned(), source })
}

fn open_log(path: &Path, life: u64) -> io::Result<File> {
    let mut log = OpenOptions::new().create(true).append(true).open(path)?;
    if life > 1 {
        writeln!(log, "--- life {life}: started again after a kill ---")?;
    }
    Ok(log)
}
