//! The configuration of the servers. The seed picks the settings that the plan does not contain.

use std::time::Duration;

use quorate::{
    NodeId, Server, ServerBuilder,
    state::State,
    tcp::{Role, Secret},
};

use crate::{
    Random,
    context::{Context, local},
    plan::Plan,
};

/// The time after which the cluster aborts a join that makes no progress.
const JOIN_TIMEOUT: Duration = Duration::from_secs(40);

/// Intervals between replica digest comparisons. The seed picks one for all servers. The last is the default.
const VERIFY_INTERVALS: [Duration; 3] =
    [Duration::from_secs(1), Duration::from_secs(3), Duration::from_secs(10)];

/// Intervals between disk scrubs. The seed picks one. With the longer interval, a node often reads corrupt
/// data before the scrubber finds it.
const SCRUB_INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];

/// Memory budgets for a server's clients, in bytes. The seed picks one. The last is the default.
const CLIENT_BYTES: [usize; 3] = [4 << 10, 512 << 10, 256 << 20];

/// The limits on a group's sessions. A user's workload keeps the defaults, because its checks do not expect evictions.
#[derive(Default)]
pub struct SessionLimits {
    /// The maximum number of sessions and of cached reply bytes, or `None` for the defaults.
    pub small: Option<(usize, u64)>,
}

/// Returns a builder for the server with this host index and data directory.
pub(super) fn builder<S: State>(context: &Context, (host, directory): (usize, &str)) -> ServerBuilder<S> {
    let nodes = &context.plan.nodes;
    Server::builder(directory).leader_priority(priority(&context.plan, host)).insecure().configure(|config| {
        config.raft = nodes.config(NodeId(host as u64 + 1));
        config.node = nodes.options();
        config.tcp.secret = secret(&context.plan, Role::Server);
        config.disk.segment_bytes = nodes.segment_bytes;
        if context.plan.load.is_some() {
            // Keep the ratios that these limits have in the default configuration.
            config.tcp.max_queue_bytes = 2 * nodes.max_inflight_bytes;
            config.max_client_bytes = 4 * nodes.max_uncommitted_bytes;
            return;
        }
        quorate::internals::set_session_limits(config, local::<SessionLimits>().borrow().small);
        config.join_timeout = JOIN_TIMEOUT;
        config.verify_interval = Some(VERIFY_INTERVALS[Random::new(context.plan.seed, "digests").index(3)]);
        config.max_client_bytes = client_bytes(&context.plan);
        config.max_client_commands = client_window(&context.plan);
        config.scrub_interval = Some(SCRUB_INTERVALS[Random::new(context.plan.seed, "scrubber").index(2)]);
    })
}

/// Returns the maximum number of client commands that a server has in flight per group.
pub(crate) fn client_window(plan: &Plan) -> usize {
    [1, 8, 2_048][Random::new(plan.seed, "windows").index(3)]
}

/// Returns a host's leader priority. Priorities vary in a third of the plans, but never under heavy load.
pub(crate) fn priority(plan: &Plan, host: usize) -> u32 {
    let mut random = Random::new(plan.seed, "leader priorities");
    if plan.load.is_some() || !random.per_mille(333) {
        return 0;
    }
    std::iter::repeat_with(|| [0, 0, 1, 2][random.index(4)]).nth(host).unwrap_or_default()
}

fn client_bytes(plan: &Plan) -> usize {
    CLIENT_BYTES[Random::new(plan.seed, "budgets").index(3)]
}

/// Returns the secret of a role, if the plan uses secrets.
pub(crate) fn secret(plan: &Plan, role: Role) -> Option<Secret> {
    if !plan.secrets {
        return None;
    }
    let secret = Secret::from_bytes("the secret of the simulated cluster").ok()?;
    secret.derive(role).ok()
}

/// Returns a lower bound on the number of small requests that a server buffers per connection.
pub fn requests_in_budget(plan: &Plan) -> usize {
    // Each request needs just over 2 KiB. A connection gets 16 KiB plus half of the budget.
    ((16 << 10) + client_bytes(plan) / 2) / (3 << 10)
}

/// Returns a lower bound on the number of small reads that a server runs concurrently per connection.
pub fn reads_at_a_time(plan: &Plan) -> usize {
    // One connection gets four fifths of the read window, whose initial size is at most 64.
    let in_window = (plan.nodes.max_pending_requests / 4).min(64) * 4 / 5;
    requests_in_budget(plan).min(in_window).max(1)
}
