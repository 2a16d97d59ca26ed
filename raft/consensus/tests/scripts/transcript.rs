//! Drives a [`Cluster`] one step at a time, and prints what happens in each step.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Display,
    sync::mpsc::Receiver,
};

use harness::{Cluster, IoMode};
use quorate_consensus::{Envelope, LogIndex, RawNode};
use slog::{Level, Logger};

use crate::{Result, logger, show};

pub(crate) struct Transcript {
    pub(crate) cluster: Cluster,
    output: Vec<String>,
    logger: Logger,
    /// The lines that a core has logged, and that are not in the output yet.
    logged: Receiver<String>,
    /// How often each node has started.
    starts: BTreeMap<u64, u64>,
    /// The Readys that each slow node has yet to apply: the number of their jobs, and the lines to print
    /// then.
    unapplied: BTreeMap<u64, VecDeque<(usize, Vec<String>)>>,
    pub(crate) requests: show::Requests,
}

impl Transcript {
    /// A cluster that is still busy after this many steps is assumed to be livelocked.
    const STEPS_MAX: usize = 10_000;

    /// Restarts all nodes, so that they log their decisions down to `level`.
    pub(crate) fn new(cluster: Cluster, level: Level) -> Self {
        let (logger, logged) = logger::channel(level);
        let (output, starts, unapplied, requests) = Default::default();
        let mut transcript = Self { cluster, output, logger, logged, starts, unapplied, requests };
        transcript.cluster.ids().for_each(|id| transcript.restart(id, None));
        transcript
    }

    pub(crate) fn take_output(&mut self) -> String {
        std::mem::take(&mut self.output).join("\n")
    }

    /// Returns the node and its term, with which its lines begin. The term of a node that is down is 0.
    fn prefix(&mut self, id: u64) -> String {
        format!("n{id}@{}", if self.is_up(id) { self.cluster.term(id) } else { 0 })
    }

    fn is_up(&mut self, id: u64) -> bool {
        self.cluster.ids().contains(&id) && self.cluster.node(id).is_up()
    }

    pub(crate) fn print(&mut self, id: u64, line: impl Display) {
        let prefix = self.prefix(id);
        self.output.push(format!("{prefix} {line}"));
    }

    fn print_logged(&mut self, id: u64) {
        while let Ok(line) = self.logged.try_recv() {
            self.print(id, line);
        }
    }

    pub(crate) fn print_lost(&mut self, message: &Envelope) {
        self.output.push(message.to_string().replacen('→', "↛", 1));
    }

    /// Calls the core of a node, and leaves its Readys to [`process`](Self::process).
    pub(crate) fn call<T>(&mut self, id: u64, call: impl FnOnce(&mut RawNode) -> T) -> T {
        let result = call(self.cluster.node(id).raw());
        self.print_logged(id);
        result
    }

    /// Like [`call`](Self::call), but prints the error if the node rejects the call.
    pub(crate) fn try_call<T, E: Display>(
        &mut self,
        id: u64,
        call: impl FnOnce(&mut RawNode) -> std::result::Result<T, E>,
    ) -> Option<T> {
        self.call(id, call).map_err(|error| self.print(id, format!("{error} -> reject"))).ok()
    }

    /// Handles all Readys of a node, unless it is slow, and then sends their messages.
    pub(crate) fn process(&mut self, id: u64) {
        if self.cluster.node(id).io_mode() == IoMode::AtOnce {
            let sent = std::iter::from_fn(|| self.take_ready(id)).flatten().collect();
            self.send(sent);
        }
    }

    /// Lets a slow node take one Ready. Returns whether there was one.
    pub(crate) fn take_slow_ready(&mut self, id: u64) -> bool {
        self.take_ready(id).map(|sent| self.send(sent)).is_some()
    }

    fn take_ready(&mut self, id: u64) -> Option<Vec<Envelope>> {
        // The node may change its term when it advances, so the lines about the Ready get the term from
        // before.
        let (prefix, node) = (self.prefix(id), self.cluster.node(id));
        let is_slow = node.io_mode() == IoMode::OnRequest;
        let sent = node.take_ready(|ready| {
            let mut lines: Vec<_> = self.logged.try_iter().collect();
            lines.extend(is_slow.then(|| show::ready(ready)));
            for applied in &ready.conf_changes {
                if let Err(error) = &applied.result {
                    lines.push(format!("{error} -> leave out {}", show::change(&applied.change)));
                }
            }
            let jobs = usize::from(ready.restore.is_some()) + ready.committed_entries.len();
            if is_slow && jobs > 0 {
                self.unapplied.entry(id).or_default().push_back((jobs, show::applies(ready)));
            } else {
                lines.extend(show::applies(ready));
            }
            lines.extend(self.requests.outcomes(id, ready));
            self.output.extend(lines.iter().map(|line| format!("{prefix} {line}")));
        });
        self.print_logged(id);
        sent
    }

    /// Finishes the oldest write of a slow node. Returns whether there was one.
    pub(crate) fn finish_write(&mut self, id: u64) -> bool {
        let (prefix, node) = (self.prefix(id), self.cluster.node(id));
        let (before, sent) = (node.written(), node.finish_write());
        if node.written() == before {
            return false;
        }
        self.output.push(format!("{prefix} the write of Ready {} is durable", node.written()));
        self.print_logged(id);
        self.send(sent);
        true
    }

    /// Lets a slow node apply its oldest Ready. Returns whether there was one.
    pub(crate) fn finish_apply(&mut self, id: u64) -> bool {
        let Some((jobs, lines)) = self.unapplied.entry(id).or_default().pop_front() else { return false };
        lines.iter().for_each(|line| self.print(id, line));
        self.cluster.node(id).finish_applies(jobs);
        self.print_logged(id);
        true
    }

    fn send(&mut self, messages: Vec<Envelope>) {
        for message in &messages {
            if self.cluster.network.is_cut(message) {
                self.print_lost(message);
            } else {
                self.output.push(message.to_string());
            }
        }
        self.cluster.network.send(messages);
    }

    pub(crate) fn deliver(&mut self, message: Envelope) {
        let to = message.to.0;
        if self.is_up(to) {
            self.try_call(to, |raw| raw.step(message));
            self.process(to);
        } else {
            self.print_lost(&message);
        }
    }

    /// Replaces the current partition. The nodes that are in none of the groups form another one.
    pub(crate) fn partition(&mut self, groups: &[Vec<u64>]) {
        let named = groups.concat();
        let others: Vec<_> = self.cluster.ids().filter(|id| !named.contains(id)).collect();
        let mut lost = self.cluster.network.in_flight.clone();
        self.cluster.heal();
        self.cluster.partition(&groups.iter().chain([&others]).map(Vec::as_slice).collect::<Vec<_>>());
        lost.retain(|message| self.cluster.network.is_cut(message));
        lost.iter().for_each(|message| self.print_lost(message));
    }

    /// Delivers messages between these nodes, and lets the slow ones work, until nothing is left to do.
    pub(crate) fn stabilize(&mut self, ids: &[u64]) -> Result {
        let is_between = |message: &Envelope| ids.contains(&message.from.0) && ids.contains(&message.to.0);
        for _ in 0..Self::STEPS_MAX {
            let in_flight = &mut self.cluster.network.in_flight;
            if let Some(message) = in_flight.iter().position(is_between).and_then(|at| in_flight.remove(at)) {
                self.deliver(message);
            } else if !ids.iter().any(|id| self.step_if_slow(*id)) {
                return Ok(());
            }
        }
        Err("the cluster does not become quiet".into())
    }

    fn step_if_slow(&mut self, id: u64) -> bool {
        self.cluster.node(id).io_mode() == IoMode::OnRequest
            && (self.take_slow_ready(id) || self.finish_write(id) || self.finish_apply(id))
    }

    /// Advances the clock of each of these nodes that is up by one tick.
    pub(crate) fn tick(&mut self, ids: &[u64]) {
        for &id in ids {
            if self.is_up(id) {
                self.call(id, RawNode::tick);
                self.process(id);
            }
        }
    }

    /// Crashes a node. Its disk keeps all finished writes, even those that did not have to be durable.
    pub(crate) fn crash(&mut self, id: u64) {
        self.cluster.node(id).sync();
        self.cluster.crash(id);
        self.unapplied.remove(&id);
    }

    /// Restarts a node with an empty state machine, or with one that has applied the log up to `applied`.
    pub(crate) fn restart(&mut self, id: u64, applied: Option<LogIndex>) {
        self.crash(id);
        let (node, starts) = (self.cluster.node(id), self.starts.entry(id).or_default());
        node.machine = applied.map(|index| node.machine_at(index)).unwrap_or_default();
        // The seed determines the election timeouts, on which the output of some scripts depends.
        node.restart_with_logger(id + 1000 * *starts, self.logger.clone());
        *starts += 1;
        self.print_logged(id);
    }
}
