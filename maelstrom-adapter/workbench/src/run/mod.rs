//! The event loop of a test run. It routes all messages and schedules client requests and faults.
//!
//! The loop runs on a single thread. Each iteration:
//!
//! 1. delivers the network messages that are due,
//! 2. handles request and node startup timeouts,
//! 3. executes nemesis steps,
//! 4. sends requests from idle clients at the configured rate,
//! 5. passes the queued lines to the writer threads, and
//! 6. waits until a node produces output or one of these steps is due.

pub(crate) mod fault_log;
mod faults;
mod phase;
mod restarts;

use std::time::{Duration, Instant};

use rand::SeedableRng as _;
use rand_pcg::Pcg64Mcg;
use serde::de::IgnoredAny;

use crate::{
    clients::{Clients, Matched, Outstanding},
    cluster::{
        Cluster,
        node_names::Names,
        pipes::{FromNode, NodeLines},
    },
    history::Outcome,
    nemesis::Nemesis,
    network::{
        Network, Place,
        wire::{Answer, Destination, INIT_CLIENT, excerpt, parse_answer},
    },
    options::{FaultKind, RECOVERY, TestOptions},
    report::{console::Progress, statistics::Statistics},
    run::fault_log::{FaultRecord, RestartRecord, nanoseconds},
    workload::adapter::{Call, Ending, WorkloadAdapter},
};
use phase::Phase;

/// Timers due within this interval are handled in the same loop iteration, so that their writes are batched.
const TIMER_GRAIN: Duration = Duration::from_micros(100);

/// The results of a run, except for its history.
#[derive(Default)]
pub(crate) struct Finished {
    pub(crate) statistics: Statistics,
    pub(crate) faults: Vec<FaultRecord>,
    /// The interval between nemesis steps, if the run was too short for the configured one.
    pub(crate) shortened_interval: Option<Duration>,
    pub(crate) restarts: Vec<RestartRecord>,
    /// The node failure that aborted the run, if any.
    pub(crate) violation: Option<String>,
    /// Whether clients sent requests, in which case at least one must have succeeded.
    pub(crate) is_service_due: bool,
    /// Whether the nodes had time to recover from the last fault, in which case a later request must have
    /// succeeded.
    pub(crate) is_recovery_due: bool,
    /// How long clients sent requests at the configured rate, in nanoseconds.
    pub(crate) duration: u64,
}

struct Run<'a> {
    options: &'a TestOptions,
    names: Names,
    cluster: &'a mut Cluster,
    network: &'a mut Network,
    nemesis: Nemesis,
    /// The clients. Each in-flight request is tagged with its type.
    clients: Clients<String>,
    adapter: &'a mut dyn WorkloadAdapter,
    random: Pcg64Mcg,
    progress: Progress,
    start: Instant,
    phase: Phase,
    next_request: Instant,
    finished: Finished,
}

/// Derives an independent random number generator from `seed` for each `purpose`.
pub(crate) fn random_stream(seed: u64, purpose: u64) -> Pcg64Mcg {
    Pcg64Mcg::seed_from_u64(seed.wrapping_mul(31).wrapping_add(purpose))
}

/// Runs the workload and the nemesis against an initialized cluster until the time limit has passed and no
/// request is in flight.
pub(crate) fn run(
    options: &TestOptions,
    seed: u64,
    cluster: &mut Cluster,
    network: &mut Network,
    adapter: &mut dyn WorkloadAdapter,
) -> Finished {
    let names = options.names();
    let start = Instant::now();
    network.journal.begin(start);
    let end = start + Duration::from_secs_f64(options.time_limit);
    // Workloads with final requests have a separate recovery phase, so they need no quiet period here.
    let quiet = if adapter.has_final_reads() { Duration::ZERO } else { options.quiet_time() };
    let (timeout, node_count) = (options.request_timeout(), names.count());
    let interval = Duration::from_secs_f64(options.nemesis_interval);
    let nemesis = Nemesis::new(
        &options.nemesis,
        options.fault_mode(),
        names.clone(),
        interval,
        (start, end - quiet),
        random_stream(seed, 2),
    );
    let is_shortened = !options.nemesis.is_empty() && nemesis.interval() < interval;
    let shortened_interval = if is_shortened { Some(nemesis.interval()) } else { None };
    let run = Run {
        options,
        nemesis,
        clients: Clients::new(options.client_count(), node_count, timeout, random_stream(seed, 3)),
        names,
        cluster,
        network,
        random: random_stream(seed, 5),
        progress: Progress::new(start),
        start,
        phase: Phase::Regular { end },
        next_request: start,
        finished: Finished {
            shortened_interval,
            is_service_due: options.rate > 0.0,
            is_recovery_due: adapter.has_final_reads() || quiet >= RECOVERY,
            ..Finished::default()
        },
        adapter,
    };
    run.run()
}

impl Run<'_> {
    fn run(mut self) -> Finished {
        loop {
            let now = Instant::now();
            self.deliver(now);
            self.time_out(now);
            self.run_nemesis(now);
            self.send_requests(now);
            self.cluster.flush();
            self.progress.show(now, self.finished.statistics.total, || match self.phase {
                Phase::Regular { .. } => format!("faults: {}", self.nemesis.active_faults()),
                Phase::Recovery { .. } => "waiting for nodes to recover".to_owned(),
                Phase::Last { .. } => "sending final requests".to_owned(),
            });
            if self.is_over(now) || self.finished.violation.is_some() {
                return self.finish(now);
            }
            self.wait(now);
        }
    }

    fn finish(mut self, now: Instant) -> Finished {
        for fault in self.nemesis.end_all() {
            // The run is over, so there is no point in restarting killed nodes.
            if fault.kind() != FaultKind::Kill {
                self.heal(&fault, now);
            }
            self.record_fault_end(&fault, now);
        }
        self.progress.finish();
        let limit = self.start + Duration::from_secs_f64(self.options.time_limit);
        self.finished.duration = nanoseconds(self.start, now.min(limit));
        self.finished
    }

    /// Waits for node output until the next deadline, and routes all lines received.
    fn wait(&mut self, now: Instant) {
        let due = self.next_due(now).max(now + TIMER_GRAIN);
        for news in self.cluster.news(due) {
            match news {
                FromNode::Lines(batch) => self.route(&batch),
                FromNode::Violation(violation) => self.violation(violation),
                FromNode::Ended(origin) => self.ended(origin),
            }
        }
    }

    /// Returns when the loop must next wake up if there is no node output.
    fn next_due(&self, now: Instant) -> Instant {
        let dues = [
            self.next_request_due(now),
            self.phase.end(now),
            self.network.next_due(),
            self.nemesis.next_due(),
            self.clients.next_timeout(),
            self.cluster.time_until_deadline().map(|(deadline, _)| deadline),
        ];
        dues.into_iter().flatten().fold(self.progress.next_due(), Instant::min)
    }

    fn violation(&mut self, violation: String) {
        self.finished.violation.get_or_insert(violation);
    }

    fn route(&mut self, batch: &NodeLines) {
        for line in &batch.lines {
            let kind = line.kind();
            match line.destination {
                Destination::Node(to) => {
                    self.network.send(batch.arrival, batch.message(line, Place::Node(to)), kind);
                }
                Destination::Service(to) => {
                    self.network.send(batch.arrival, batch.message(line, Place::Service(to)), kind);
                }
                Destination::Client { client: INIT_CLIENT, in_reply_to } => {
                    self.init_answered(in_reply_to, batch.text(&line.body), batch.origin, batch.arrival);
                }
                Destination::Client { client, in_reply_to } => {
                    self.network.journal.record_client_message(
                        batch.arrival,
                        &batch.message(line, Place::Client(client)),
                        kind,
                    );
                    self.reply(client, in_reply_to, batch.text(&line.body), batch);
                }
            }
        }
    }

    fn reply(&mut self, client: u32, in_reply_to: u64, body: &str, batch: &NodeLines) {
        match self.clients.answered(client, in_reply_to) {
            Matched::Answer(outstanding) => {
                self.complete(&outstanding, batch.arrival, Ending::Reply(body));
            }
            Matched::Late if self.clients.was_closed(client, batch.arrival) => {
                let name = self.names.of(batch.origin.node);
                self.violation(format!(
                    "{name} replied to closed client c{client}: {}\n\
                     Maelstrom would stop reading this node's stdout; reply only once, and before the timeout",
                    excerpt(body)
                ));
            }
            Matched::Late => {}
            Matched::Wrong(problem) => {
                let name = self.names.of(batch.origin.node);
                self.violation(format!("{name} {problem}"));
            }
        }
    }

    /// Records an operation's outcome. Replaces the client if the outcome is unknown.
    fn complete(&mut self, outstanding: &Outstanding<String>, now: Instant, ending: Ending<'_>) {
        let Outstanding { row, client, sent, what: kind } = outstanding;
        let (node, sent) = (row % self.names.count(), nanoseconds(self.start, *sent));
        // A node could guess the next request and respond before it is sent.
        let end = nanoseconds(self.start, now).max(sent);
        let call = Call { client: *client, row: *row, node, sent };
        match self.adapter.end(&call, end, ending) {
            Ok(outcome) => {
                if self.options.closes_client(&outcome) {
                    self.clients.close(*row, now);
                } else if matches!(outcome, Outcome::Unknown(_)) {
                    self.clients.replace(*row);
                }
                self.finished.statistics.count(kind, sent, end, &outcome);
                if outcome != Outcome::Ok(())
                    && let Ending::Reply(reply) = ending
                    && let Ok(Answer::Error { code, text }) = parse_answer::<IgnoredAny>(reply, kind)
                {
                    self.finished.statistics.count_error(kind, code, &text);
                }
            }
            Err(problem) => {
                let reply = if let Ending::Reply(reply) = ending { excerpt(reply) } else { String::new() };
                let name = self.names.of(node);
                self.violation(format!("{name} sent a malformed reply to {kind} ({problem}): {reply}"));
            }
        }
    }

    fn deliver(&mut self, now: Instant) {
        while let Some((node, message)) = self.network.due(now) {
            if self.cluster.send(node, message.line()) {
                self.network.journal.received(message.number, now);
            }
        }
    }

    fn time_out(&mut self, now: Instant) {
        self.check_init_timeout(now);
        while let Some(outstanding) = self.clients.timed_out(now) {
            self.complete(&outstanding, now, Ending::TimedOut);
        }
    }
}
