//! Starts and ends long-lasting network, process, disk and clock faults.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use super::network::{CLIENTS, PROXY};
use crate::{
    context::{
        Context, local,
        names::{self, ip},
    },
    ledger::load::Delays,
    os::{Link, Machine, Process},
    plan::{Congestion, Direction, Fault, NetworkConditions},
    trace::RecordKind,
};

/// The duration of a fault that a scenario ends explicitly. It is longer than any action.
pub const UNTIL_ENDED: Duration = Duration::from_secs(3600);

/// The properties of a [slow](Fault::SlowLinks) link.
const SLOW: Link = Link {
    min_latency: Duration::from_millis(40),
    max_latency: Duration::from_millis(150),
    bytes_per_second: 50_000,
    buffer_bytes: 16 << 10,
    bottleneck: None,
    foreign_queue: Duration::ZERO,
};

/// The bandwidth of a [congested](Fault::Congestion) link, in bytes per second.
const CONGESTED_BANDWIDTH: u64 = 100_000_000 / 8;

/// The socket buffer size of a congested link. It is large enough not to limit throughput.
const CONGESTED_BUFFER_BYTES: usize = 4 << 20;

/// Tracks active faults. If identical faults overlap, the machine recovers when the last one ends.
pub struct Injector {
    context: Context,
    /// The server machines, each with its most recently started process.
    machines: Vec<(Machine, Option<Process>)>,
    /// The active faults, as (machine index, fault, end time).
    active: Vec<(usize, Fault, Duration)>,
    /// The (sender, receiver) pairs whose packets are dropped.
    blocked: BTreeSet<(IpAddr, IpAddr)>,
}

fn link(network: NetworkConditions) -> Link {
    let usual = Link::default();
    let bytes_per_second = network.bandwidth.unwrap_or(usual.bytes_per_second);
    Link { min_latency: network.delay_min, max_latency: network.delay_max, bytes_per_second, ..usual }
}

impl Injector {
    pub fn new(context: &Context, machines: impl Iterator<Item = Machine>) -> Self {
        context.os.set_default_link(link(context.plan.network));
        let machines = machines.map(|machine| (machine, None)).collect();
        let injector =
            Self { context: context.clone(), machines, active: Vec::new(), blocked: BTreeSet::new() };
        for at in 0..injector.machines.len() {
            injector.update_machine(at);
        }
        injector
    }

    /// Records a machine's new process, so that a later [`Fault::Pause`] can pause it.
    pub fn on_start(&mut self, at: usize, process: Process) {
        self.machines[at].1 = Some(process);
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    pub fn has(&self, at: usize, fault: Fault) -> bool {
        self.of(at).any(|active| active == fault)
    }

    /// Returns a machine's active faults, most recent first.
    fn of(&self, at: usize) -> impl Iterator<Item = Fault> {
        self.active.iter().rev().filter(move |(machine, ..)| *machine == at).map(|(_, fault, _)| *fault)
    }

    /// Returns the conditions set by the most recent active `DegradeNetwork` fault. Falls back to the plan's
    /// network conditions.
    pub fn conditions(&self) -> NetworkConditions {
        let degraded = self.active.iter().rev().find_map(|(_, fault, _)| match fault {
            Fault::DegradeNetwork(conditions) => Some(*conditions),
            _ => None,
        });
        degraded.unwrap_or(self.context.plan.network)
    }

    /// Returns whether the packets from one server to another are lost.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.active.iter().any(|&(at, fault, _)| match fault {
            Fault::Isolate(way) => {
                (at == from && way != Direction::Inbound) || (at == to && way != Direction::Outbound)
            }
            Fault::Unreachable => at == from || at == to,
            Fault::Partition(others) => {
                let side = others | (1 << at);
                let is_on_side = |host: usize| (side >> host) & 1 == 1;
                is_on_side(from) != is_on_side(to)
            }
            Fault::Cut(peer) => at == from && peer == to as u64 + 1,
            _ => false,
        })
    }

    pub fn has_firewall(&self, one: usize, other: usize) -> bool {
        let refuses = |at, peer: usize| {
            self.has(at, Fault::Firewall(None)) || self.has(at, Fault::Firewall(Some(peer as u64 + 1)))
        };
        refuses(one, other) || refuses(other, one)
    }

    pub fn begin(&mut self, at: usize, fault: Fault, lasts: Duration) {
        if fault == Fault::ClockJump {
            let (machine, _) = &self.machines[at];
            machine.jump_clock(lasts);
            return;
        }
        self.active.push((at, fault, self.context.now() + lasts));
        self.apply(at, fault);
    }

    /// Ends all faults that expire at or before `time`.
    pub fn end_until(&mut self, time: Duration) {
        while let Some(position) = self.active.iter().position(|(.., end)| *end <= time) {
            let (at, fault, _) = self.active.remove(position);
            self.context.note(format!("{}: {fault:?} ends", names::server(at)));
            self.apply(at, fault);
        }
    }

    /// Applies or undoes the effect of a fault that has begun or ended.
    fn apply(&mut self, at: usize, fault: Fault) {
        let is_active = self.has(at, fault);
        let (machine, process) = &self.machines[at];
        match fault {
            Fault::FullDisk => {
                let capacity = if is_active { Some(machine.disk().used_bytes()) } else { None };
                machine.disk().set_capacity(capacity);
            }
            Fault::NoDescriptors => machine.disk().withhold_descriptors(is_active),
            Fault::Pause => {
                if let Some(process) = process
                    && process.is_alive()
                {
                    if is_active {
                        process.pause();
                    } else {
                        process.resume();
                    }
                }
                self.context.record_on(at, &RecordKind::Paused(is_active));
            }
            Fault::StallDisk | Fault::SlowDisk(_) | Fault::SlowStateMachine(_) | Fault::ClockRate(_) => {
                self.update_machine(at);
            }
            _ => self.update_links(),
        }
    }

    fn update_machine(&self, at: usize) {
        let disks = &self.context.plan.disks;
        let (machine, _) = &self.machines[at];
        let mut sync = Duration::ZERO;
        let mut apply = Duration::ZERO;
        let mut rate = None;
        for fault in self.of(at) {
            match fault {
                Fault::SlowDisk(time) => sync = sync.max(time),
                Fault::SlowStateMachine(time) => apply = apply.max(time),
                Fault::ClockRate(millionths) => rate = rate.or(Some(millionths)),
                _ => {}
            }
        }
        machine.set_cpus(self.context.plan.processors);
        machine.set_sync_time(disks.sync_min.max(sync), disks.sync_max.max(sync));
        machine.stall_disk(self.has(at, Fault::StallDisk));
        machine.set_clock_rate(rate.unwrap_or_default());
        local::<Delays>().borrow_mut().apply.insert(machine.host(), apply);
    }

    /// Adds a machine's congestion fault, if it has one, to its outgoing `link` to another server.
    fn with_congestion(&self, at: usize, link: Link) -> Link {
        let congestion = self.of(at).find_map(|fault| match fault {
            Fault::Congestion(congestion) => Some(congestion),
            _ => None,
        });
        let Some(Congestion { latency, foreign_queue }) = congestion else { return link };
        Link {
            min_latency: link.min_latency + latency,
            max_latency: link.max_latency + latency,
            bytes_per_second: link.bytes_per_second.min(CONGESTED_BANDWIDTH),
            buffer_bytes: CONGESTED_BUFFER_BYTES,
            bottleneck: u8::try_from(at).ok(),
            foreign_queue,
        }
    }

    fn update_links(&mut self) {
        let os = &self.context.os;
        let usual = link(self.conditions());
        let mut blocked = BTreeSet::new();
        for at in 0..self.machines.len() {
            let own = ip(0, at + 1);
            let servers = (0..self.machines.len()).filter(|other| *other != at);
            let servers = servers.map(|other| (Some(other), ip(0, other + 1)));
            for (other, peer) in servers.chain([1, CLIENTS, PROXY].map(|number| (None, ip(1, number)))) {
                let is_slow = if let Some(other) = other {
                    if self.is_cut(at, other) {
                        blocked.insert((own, peer));
                    }
                    os.set_refusing(own, peer, self.has_firewall(at, other));
                    if self.has_firewall(at, other) {
                        os.reset_connections(own, peer);
                    }
                    self.has(other, Fault::SlowLinks)
                } else {
                    if self.has(at, Fault::Unreachable) {
                        blocked.extend([(own, peer), (peer, own)]);
                    }
                    self.has(at, Fault::SlowClientLinks)
                };
                let link = if is_slow || self.has(at, Fault::SlowLinks) { SLOW } else { usual };
                if other.is_some() {
                    os.set_link(own, peer, self.with_congestion(at, link));
                } else {
                    os.set_link(own, peer, link);
                    os.set_link(peer, own, link);
                }
            }
        }
        for (from, to) in self.blocked.difference(&blocked) {
            os.unblock(*from, *to);
        }
        for (from, to) in blocked.difference(&self.blocked) {
            os.block(*from, *to);
        }
        self.blocked = blocked;
    }
}
