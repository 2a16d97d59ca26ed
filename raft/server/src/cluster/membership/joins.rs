//! Decides when the join of a server ends. Only the leader of the metadata does this.
//!
//! A new server is a learner in all its groups, until it has [caught up](super::catch_up). So nothing
//! depends on it during that time. If it stops answering meanwhile, its join is cancelled.
//!
//! The join of a voter ends when it gets its vote on the metadata. That of a read replica ends here.

use std::{collections::BTreeMap, time::Duration};

use slog::warn;

use super::{MembershipController, catch_up::CatchUp};
use crate::{
    cluster::{CHECK_INTERVAL, reconciler::tick},
    env::Instant,
    group::GroupId,
    metadata::{MemberChange, MemberState, MetadataCommand, ServerId},
    task::{join_all, sleep},
};

struct Joiner {
    /// When it last responded to this leader, or was first seen.
    last_seen: Instant,
    catch_up: CatchUp,
}

impl MembershipController {
    /// Completes the joins of learners, and cancels those of servers that have not answered for `timeout`.
    pub(crate) async fn watch_joins(&self, timeout: Duration) {
        let mut joiners = BTreeMap::new();
        loop {
            let mut joining = Vec::new();
            if self.metadata.leads() {
                joining.extend(self.metadata.snapshot().members.in_state(MemberState::Joining));
            }
            joiners.retain(|node, _| joining.contains(node));
            for node in joining {
                joiners
                    .entry(node)
                    .or_insert(Joiner { last_seen: Instant::now(), catch_up: CatchUp::default() });
            }
            join_all(joiners.iter_mut().map(|(node, joiner)| self.check_join(*node, joiner, timeout))).await;
            if joiners.is_empty() { tick().await } else { sleep(CHECK_INTERVAL).await }
        }
    }

    async fn check_join(&self, node: ServerId, joiner: &mut Joiner, timeout: Duration) {
        // If a command is lost, it is repeated after the next check.
        let submit = |change| self.metadata.submit(&MetadataCommand::Members(change));
        let Some(member) = self.metadata.snapshot().members.get(node).cloned() else { return };
        if self.peers.is_running(GroupId::METADATA, node).await {
            joiner.last_seen = Instant::now();
            if member.is_learner
                && joiner
                    .catch_up
                    .blocker(&self.metadata, &self.peers, self.replicas.config(), node)
                    .await
                    .is_none()
            {
                submit(MemberChange::MarkConverged { node, generation: member.generation });
            }
        } else if joiner.last_seen.elapsed() >= timeout {
            warn!(
                self.conditions.logger(),
                "cancelling the join of {node}, which has not answered for {timeout:.0?}: start it again with an empty \
                 directory"
            );
            submit(MemberChange::CancelJoin(node));
        }
    }
}
