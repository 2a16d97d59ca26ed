//! Node lifecycle: starting, initializing, killing, restarting and shutting down nodes.

pub(crate) mod init;
pub(crate) mod node_binary;
mod node_log;
pub(crate) mod node_names;
pub(crate) mod pipes;
pub(crate) mod process;

use std::fs;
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

/// How long nodes have to respond to `init`.
pub(crate) const INIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long nodes have to exit after their stdin is closed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for the exit status and the remaining stderr of a failed node.
const FAILURE_TIMEOUT: Duration = Duration::from_millis(500);

/// The nodes under test.
pub(crate) struct Cluster {
    program: NodeProgram,
    /// The request sent to a node after `init`, on every start.
    setup_request: Option<Body>,
    nodes: Vec<Node>,
    inbox: Arc<Inbox>,
}

struct Node {
    log_path: PathBuf,
    data_directory: PathBuf,
    /// The number of times the node has been started.
    life: u64,
    state: State,
    process: Process,
}

/// The state of a node's current process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// The node was sent `init` or the setup request and must respond by `deadline`.
    Starting {
        deadline: Instant,
        awaited: Awaited,
    },
    Up,
    Killed,
}

/// The next reply expected from a starting node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Awaited {
    Init,
    Setup,
}

/// A reply with no payload.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acknowledgement {
    #[serde(rename = "type")]
    _kind: IgnoredAny,
}

impl Cluster {
    /// Starts all nodes and sends them `init`, followed by `setup_request`. The nodes are tied to the
    /// lifetime of the calling thread.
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
            let origin = Origin { node, life: 1 };
            let process =
                start_process(&cluster.program, &data_directory, origin, &log_path, &cluster.inbox)?;
            cluster.nodes.push(Node { log_path, data_directory, life: 1, state: State::Killed, process });
        }
        (0..count).for_each(|node| cluster.send_init(node));
        Ok(cluster)
    }

    /// Returns pending node output, waiting until `deadline` if there is none.
    pub(crate) fn news(&self, deadline: Instant) -> Vec<FromNode> {
        self.inbox.take(deadline)
    }

    /// Queues a line for a node; `flush` sends it. Returns false if the line was dropped because the node is
    /// down or its queue is full.
    pub(crate) fn send(&mut self, node: usize, line: &[u8]) -> bool {
        let node = &mut self.nodes[node];
        node.state != State::Killed && node.process.send(line)
    }

    /// Passes all queued lines to the writer threads.
    pub(crate) fn flush(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.process.flush());
    }

    pub(crate) fn pause(&mut self, node: usize) {
        self.nodes[node].process.pause();
    }

    /// Resumes a paused node.
    pub(crate) fn resume(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.process.resume();
        if let State::Starting { deadline, .. } = &mut node.state {
            *deadline = Instant::now() + INIT_TIMEOUT;
        }
    }

    pub(crate) fn kill(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.process.kill();
        node.state = State::Killed;
    }

    /// Restarts a killed node with the same data directory and sends it `init`.
    ///
    /// # Errors
    /// See [`start`](Self::start).
    pub(crate) fn restart(&mut self, node: usize) -> Result<(), Error> {
        let origin = Origin { node, life: self.nodes[node].life + 1 };
        let killed = &mut self.nodes[node];
        // The old process must exit before its files can be reused.
        killed.process.end();
        let (data_directory, log_path) = (&killed.data_directory, &killed.log_path);
        killed.process = start_process(&self.program, data_directory, origin, log_path, &self.inbox)?;
        killed.life = origin.life;
        self.send_init(node);
        Ok(())
    }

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

    /// Handles a node's reply to `init` or the setup request. Returns true once the node is fully
    /// initialized.
    ///
    /// # Errors
    ///
    /// Returns a description of the problem if the reply is invalid or an error.
    pub(crate) fn confirmed(&mut self, node: usize, in_reply_to: u64, body: &str) -> Result<bool, String> {
        let name = self.name(node);
        let State::Starting { awaited, .. } = self.nodes[node].state else {
            // Maelstrom closes the client that sent `init` as soon as it has a reply.
            if in_reply_to == message_id(self.nodes[node].life, Awaited::Init) {
                return Err(format!("{name} replied to init twice: {body}"));
            }
            return Ok(false);
        };
        let setup_request = self.setup_request.as_ref();
        let asked = match (awaited, setup_request.and_then(|body| body.get("type")).and_then(Value::as_str)) {
            (Awaited::Setup, Some(kind)) => kind,
            (Awaited::Init | Awaited::Setup, _) => "init",
        };
        let msg_id = message_id(self.nodes[node].life, awaited);
        if in_reply_to != msg_id {
            return Err(format!(
                "{name} replied to {asked} with in_reply_to {in_reply_to}, expected {msg_id}: {body}"
            ));
        }
        match parse_answer::<Acknowledgement>(body, asked) {
            Ok(Answer::Ok(_)) => {}
            Ok(Answer::Error { code, text }) => {
                return Err(format!("{name} rejected {asked} with error {code} ({text})"));
            }
            Err(problem) => {
                return Err(format!("{name} sent a malformed reply to {asked} ({problem}): {body}"));
            }
        }
        match setup_request.filter(|_| awaited == Awaited::Init).cloned() {
            Some(setup_request) => self.tell(node, Awaited::Setup, setup_request),
            None => self.nodes[node].state = State::Up,
        }
        Ok(self.nodes[node].state == State::Up)
    }

    /// Returns whether `life` identifies the node's current process and that process has not been killed.
    pub(crate) fn is_running(&self, node: usize, life: u64) -> bool {
        let node = &self.nodes[node];
        node.life == life && node.state != State::Killed
    }

    /// Returns a node that is still initializing, if any.
    pub(crate) fn any_starting(&self) -> Option<usize> {
        self.nodes.iter().position(|node| matches!(node.state, State::Starting { .. }))
    }

    /// Returns the earliest initialization deadline and its node. Paused nodes are skipped because they
    /// cannot respond.
    pub(crate) fn time_until_deadline(&self) -> Option<(Instant, usize)> {
        let deadline = |(number, node): (usize, &Node)| match node.state {
            State::Starting { deadline, .. } if !node.process.is_paused() => Some((deadline, number)),
            State::Starting { .. } | State::Up | State::Killed => None,
        };
        self.nodes.iter().enumerate().filter_map(deadline).min()
    }

    /// Describes the exit status of a node that closed its stdout.
    pub(crate) fn reap(&mut self, node: usize) -> String {
        match self.nodes[node].process.wait_until(Instant::now() + FAILURE_TIMEOUT) {
            Some(status) => status.to_string(),
            None => "closed its stdout but is still running".to_owned(),
        }
    }

    /// Kills a node that has failed the run, and returns an excerpt of its stderr with the log's path.
    pub(crate) fn stop_failed(&mut self, node: usize) -> String {
        // A panic's message may still be in the pipe. Only the end of the process shows that it is drained.
        self.kill(node);
        let node = &self.nodes[node];
        node.process.wait_for_log(Instant::now() + FAILURE_TIMEOUT);
        node_log::describe(&node.log_path)
    }

    /// Describes the first node that has logged a panic. A node may survive one, and only fail its requests.
    pub(crate) fn find_panic(&self) -> Option<String> {
        let node = self.nodes.iter().position(|node| node_log::has_panic(&node.log_path))?;
        Some(format!("{} panicked: {}", self.name(node), node_log::describe(&self.nodes[node].log_path)))
    }

    /// Closes every node's stdin to make it exit, and kills the nodes that keep running.
    pub(crate) fn shut_down(&mut self) {
        self.inbox.close();
        self.nodes.iter_mut().for_each(|node| node.process.request_exit());
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        for node in &mut self.nodes {
            if node.process.wait_until(deadline).is_none() {
                node.process.end();
            }
            node.process.wait_for_log(deadline);
        }
    }
}

/// Returns a message ID that is unique across restarts.
fn message_id(life: u64, awaited: Awaited) -> u64 {
    2 * life - u64::from(awaited == Awaited::Init)
}

/// Starts a node process. Its stderr is appended to the node's log file, which is kept across restarts.
fn start_process(
    program: &NodeProgram,
    data_directory: &Path,
    origin: Origin,
    log_path: &Path,
    inbox: &Arc<Inbox>,
) -> Result<Process, Error> {
    let log = node_log::open(log_path, origin.life)
        .map_err(|source| Error::Store { path: log_path.to_owned(), source })?;
    Process::start(program, data_directory, origin, log, inbox)
        .map_err(|source| Error::Start { node: program.names.of(origin.node).to_owned(), source })
}
