//! The parameters derived from a seed: cluster size, workload and faults.

use quorate_consensus::{Config, Membership, NodeId};
use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;

/// One kind of run.
#[derive(Clone, Copy)]
pub(crate) struct Profile {
    pub(crate) name: &'static str,
    /// Whether all nodes use leases, with clock drift bounded accordingly.
    pub(crate) has_leases: bool,
    /// This and the following fields are event frequencies per 1,000 ordinary steps.
    pub(crate) changes: u32,
    pub(crate) transfers: u32,
    pub(crate) nudges: u32,
    pub(crate) pauses: u32,
    pub(crate) lease_reads: u32,
}

const PROFILES: [Profile; 5] = [
    Profile {
        name: "steady",
        has_leases: false,
        changes: 0,
        transfers: 0,
        nudges: 1,
        pauses: 0,
        lease_reads: 0,
    },
    Profile {
        name: "churn",
        has_leases: false,
        changes: 12,
        transfers: 0,
        nudges: 1,
        pauses: 0,
        lease_reads: 0,
    },
    Profile {
        name: "transfers",
        has_leases: false,
        changes: 0,
        transfers: 5,
        nudges: 2,
        pauses: 1,
        lease_reads: 0,
    },
    Profile {
        name: "leases",
        has_leases: true,
        changes: 0,
        transfers: 4,
        nudges: 8,
        pauses: 2,
        lease_reads: 90,
    },
    Profile {
        name: "everything",
        has_leases: true,
        changes: 12,
        transfers: 2,
        nudges: 3,
        pauses: 1,
        lease_reads: 40,
    },
];

/// A seed's fault probabilities, in percent.
pub(crate) struct NetworkConditions {
    pub(crate) loss: u32,
    pub(crate) doubling: u32,
    pub(crate) reordering: u32,
    pub(crate) crashes: u32,
    pub(crate) cuts: u32,
    pub(crate) quick_disks: u32,
    pub(crate) late_reports: u32,
    pub(crate) compactions: u32,
    pub(crate) stray_messages: u32,
}

impl NetworkConditions {
    pub(crate) fn draw(random: &mut Pcg64Mcg) -> Self {
        // Include low fault rates: some bugs need a long-lived leader.
        let force = random.random_range(1..=4);
        Self {
            loss: random.random_range(0..4) * force,
            doubling: random.random_range(0..3) * force,
            reordering: random.random_range(0..25) * force,
            crashes: random.random_range(0..4) * force,
            cuts: random.random_range(0..8) * force,
            quick_disks: random.random_range(30..=100),
            late_reports: random.random_range(0..50),
            compactions: [0, 10, 100, 100, 100][random.random_range(0..5)],
            stray_messages: [0, 10, 50][random.random_range(0..3)],
        }
    }
}

/// The initial members and the nodes that may join later.
pub(crate) struct Bootstrap {
    pub(crate) membership: Membership,
    /// Non-members that know the initial membership.
    pub(crate) spares: Vec<NodeId>,
    /// Non-members that start with empty storage.
    pub(crate) uninitialized: Vec<NodeId>,
}

impl Profile {
    /// Picks a random profile, unless `QUORATE_PROFILE` names one.
    pub(crate) fn draw(random: &mut Pcg64Mcg) -> Self {
        let drawn = PROFILES[random.random_range(0..PROFILES.len())];
        let Some(name) = pinned() else { return drawn };
        let known = PROFILES.iter().find(|profile| profile.name == name);
        *known.unwrap_or_else(|| panic!("QUORATE_PROFILE={name}: there is {:?}", PROFILES.map(|p| p.name)))
    }

    /// Picks the initial set of nodes.
    pub(crate) fn bootstrap(&self, random: &mut Pcg64Mcg) -> Bootstrap {
        /// Voters and learners.
        const SIZES: [(u64, u64); 10] =
            [(1, 0), (1, 1), (2, 0), (3, 0), (3, 0), (3, 1), (4, 0), (5, 0), (5, 1), (7, 0)];
        let (voters, learners) = SIZES[random.random_range(0..SIZES.len())];
        let mut membership = Membership::of_voters((1..=voters).map(NodeId));
        membership.learners = (voters + 1..=voters + learners).map(NodeId).collect();
        let room = if self.changes > 0 { 8 - voters - learners } else { 0 };
        let count = random.random_range(room.min(1)..=room.min(3));
        let known = random.random_range(0..=count);
        let after = |ids: u64| NodeId(voters + learners + ids);
        Bootstrap {
            membership,
            spares: (1..=known).map(after).collect(),
            uninitialized: (known + 1..=count).map(after).collect(),
        }
    }

    /// Picks the configuration shared by all nodes. Most limits are small, so that each is reached.
    pub(crate) fn configure(&self, random: &mut Pcg64Mcg) -> Config {
        let mut config = Config::new(NodeId(1));
        config.election_ticks = random.random_range(5..=10);
        config.pre_vote = random.random_bool(0.8);
        config.check_quorum = self.has_leases || random.random_bool(0.8);
        config.lease_reads = self.has_leases;
        config.forward_proposals = random.random_bool(0.9);
        config.max_message_bytes = random.random_range(0..500);
        config.max_inflight_messages = random.random_range(1..6);
        config.max_inflight_bytes = random.random_range(0..1000);
        config.max_uncommitted_bytes = random.random_range(0..2500);
        config.overrides.max_committed_bytes_per_ready = random.random_range(0..500);
        if random.random_bool(0.3) {
            config.max_applying_bytes = random.random_range(1..1000);
            config.overrides.max_pending_reads = random.random_range(1..10);
        }
        if random.random_bool(0.1) {
            config.max_inflight_messages = 256;
            (config.max_inflight_bytes, config.max_uncommitted_bytes) = (1 << 20, 1 << 20);
        }
        config.max_log_bytes_in_memory = random.random_range(0..500);
        config.overrides.snapshot_ticks = Some(30);
        config.overrides.write_stall_ticks = Some(50);
        config
    }

    /// Randomizes the settings that may differ between nodes.
    pub(crate) fn differ(&self, config: &mut Config, random: &mut Pcg64Mcg) {
        config.pre_vote = random.random_bool(0.5);
        config.check_quorum = self.has_leases || random.random_bool(0.5);
        config.election_priority = random.random_range(0..3);
    }
}

/// The profile that was asked for.
pub(crate) fn pinned() -> Option<String> {
    std::env::var("QUORATE_PROFILE").ok()
}
