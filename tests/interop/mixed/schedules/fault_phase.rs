//! The fault phase, which takes one random step at a time.

use std::fmt::Debug;

use interop::{Cluster, Program, Settings, mixtures};
use quorate_consensus::{ChangeStep, ConfChange, NodeId, Transition};
use rand::{RngExt as _, SeedableRng as _, seq::IndexedRandom as _};
use rand_pcg::Pcg64Mcg;

/// A cluster, and the faults that happen to it.
pub(crate) struct Storm {
    pub(crate) cluster: Cluster,
    pub(crate) random: Pcg64Mcg,
    conditions: NetworkConditions,
    program: Program,
    proposed: u32,
    is_traced: bool,
}

/// The probabilities of faults, in percent.
struct NetworkConditions {
    loss: u32,
    doubling: u32,
    reordering: u32,
    crashes: u32,
    cuts: u32,
    changes: u32,
}

impl Storm {
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut random = Pcg64Mcg::seed_from_u64(seed);
        let nodes = random.random_range(3..=6);
        let mixture = mixtures(nodes).choose(&mut random).unwrap().clone();
        let voters: Vec<_> = (1..=u64::from(nodes.min(if nodes == 4 { 3 } else { 5 }))).collect();
        // Usually both kinds use pre-votes and check for a quorum. A node of raft-rs without either of them does not
        // answer messages of older terms. It cannot take part again after it was isolated, unless all others have the
        // same settings.
        let ways = match random.random_range(0..32_u32) {
            12..16 => 15,
            ways @ 0..12 => ways,
            _ => 0,
        };
        let is_preferred = random.random_bool(0.2);
        let program = Program { uses_v2: random.random(), has_request_ids: random.random() };
        let shared = Settings {
            program,
            joiners_start_empty: random.random(),
            max_message_bytes: random.random_range(0..200),
            max_inflight_messages: random.random_range(1..6),
            ..Settings::default()
        };
        let mut cluster = Cluster::build(&mixture, seed, &voters, &[], |id, kind| {
            let off = ways >> (2 * kind as u32);
            Settings {
                pre_vote: off & 1 == 0,
                check_quorum: off & 2 == 0,
                priority: i64::from(is_preferred && id == 1),
                ..shared.clone()
            }
        });
        cluster.haste = random.random_range(50..=100);
        let conditions = NetworkConditions {
            loss: random.random_range(0..15),
            doubling: random.random_range(0..10),
            reordering: random.random_range(0..100),
            crashes: random.random_range(0..15),
            cuts: random.random_range(0..30),
            changes: random.random_range(0..100),
        };
        let is_traced = std::env::var_os("QUORATE_TRACE").is_some();
        Self { cluster, random, conditions, program, proposed: 0, is_traced }
    }

    pub(crate) fn note(&self, what: impl Debug) {
        if self.is_traced {
            eprintln!("{what:?}");
        }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.random.random_ratio(percent.min(100), 100)
    }

    fn any_node(&mut self) -> u64 {
        self.random.random_range(self.cluster.ids())
    }

    /// Does one random step.
    pub(crate) fn step(&mut self) {
        let id = self.any_node();
        match self.random.random_range(0..1000) {
            0..600 => self.message_arrives(),
            930..960 => self.crash_or_restart(id),
            960..985 => self.link_changes(id),
            _ if !self.cluster.is_up(id) => {}
            600..790 => self.cluster.tick(id),
            790..840 => self.client_proposes(id),
            840..880 => drop(self.cluster.read(id)),
            880..895 => self.compact(id),
            895..900 => self.request_snapshot(id),
            900..930 => self.membership_changes(id),
            985..990 => self.cluster.on(id, |node| node.campaign()),
            _ => self.leadership_goes(id),
        }
    }

    fn message_arrives(&mut self) {
        let count = self.cluster.network.in_flight.len();
        if count == 0 {
            return;
        }
        let chosen =
            if self.chance(self.conditions.reordering) { self.random.random_range(0..count) } else { 0 };
        let packet = self.cluster.network.in_flight.remove(chosen).unwrap();
        if self.chance(self.conditions.loss) {
            return self.cluster.lose(&packet);
        }
        if self.chance(self.conditions.doubling) {
            self.cluster.network.in_flight.push_back(packet.clone());
        }
        if self.is_traced {
            self.note((packet.from, packet.to, packet.read()));
        }
        self.cluster.deliver(&packet);
    }

    fn client_proposes(&mut self, id: u64) {
        for _ in 0..self.random.random_range(1..4) {
            self.proposed += 1;
            let text = format!("{}{}", self.proposed, "-".repeat(self.random.random_range(0..60)));
            self.note((id, "proposes", &text));
            self.cluster.on(id, |node| node.propose(&text));
        }
    }

    fn compact(&mut self, id: u64) {
        let keep = self.random.random_range(0..10);
        self.note((id, "compacts"));
        self.cluster.on(id, |node| node.compact(keep));
    }

    fn request_snapshot(&mut self, id: u64) {
        // A request with uncommitted entries also breaks clusters of raft-rs alone. A late snapshot can
        // delete acknowledged entries, and the leader may need this follower to commit the requested entry.
        let view = self.cluster.view(id);
        if view.commit < view.last {
            return;
        }
        self.note((id, "requests a snapshot"));
        self.cluster.on(id, |node| node.request_snapshot());
    }

    fn membership_changes(&mut self, id: u64) {
        if !self.chance(self.conditions.changes) {
            return;
        }
        let mut step = || {
            let node = NodeId(self.random.random_range(self.cluster.ids()));
            match self.random.random_range(0..4) {
                0 | 1 => ChangeStep::AddVoter(node),
                2 => ChangeStep::AddLearner(node),
                _ => ChangeStep::Remove(node),
            }
        };
        let steps: Vec<_> = [step(), step(), step()].into();
        let count = self.random.random_range(0..=3);
        let transitions = [Transition::Auto, Transition::Implicit, Transition::Explicit];
        let transition =
            if count == 0 { Transition::Auto } else { *transitions.choose(&mut self.random).unwrap() };
        let change = if self.program.uses_v2 {
            ConfChange::of(steps.into_iter().take(count), transition)
        } else {
            ConfChange::single(steps[0])
        };
        self.note((id, "changes the membership", &change));
        self.cluster.on(id, |node| node.change(&change));
    }

    fn leadership_goes(&mut self, id: u64) {
        let to = self.any_node();
        self.note((id, "transfers to", to));
        self.cluster.on(id, |node| node.transfer(to));
    }

    fn crash_or_restart(&mut self, id: u64) {
        if !self.cluster.is_up(id) {
            self.note((id, "restarts"));
            self.cluster.restart(id);
        } else if self.chance(self.conditions.crashes) {
            self.note((id, "crashes"));
            self.cluster.crash(id);
        }
    }

    fn link_changes(&mut self, id: u64) {
        if !self.chance(self.conditions.cuts) {
            // This is rare, because otherwise no partition would last long enough for an election.
            if self.chance(25) {
                self.note("heal");
                self.cluster.network.heal();
            }
            return;
        }
        let other = self.any_node();
        self.note(("cut", id, other));
        if self.chance(50) {
            self.cluster.isolate(id);
        } else {
            self.cluster.network.cut(id, other);
        }
    }
}
