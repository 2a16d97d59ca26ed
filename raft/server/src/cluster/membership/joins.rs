//! Completes or cancels server joins. Runs only on the metadata leader.
//!
//! A new server is a learner in all its groups until it has [caught up](super::catch_up), so nothing depends
//! on it yet. If it stops responding in the meantime, its join is canceled.
//!
//! A voter's join completes when it is promoted in the metadata group. A read replica's join is completed
//! here.

use std::{collections::BTreeMap, time::Duration};

use slog::warn;

use super::{MembershipController, catch_up::CatchUp};
use crate::{
    env::Instant,
    group::GroupId,
    metadata::{MemberChange, MemberState, MetadataCommand, ServerId},
    services::{CHECK_INTERVAL, Ticker},
    task::join_all,
};

struct Joiner {
    /// When the server last responded to this leader, or was first seen.
    last_seen: Instant,
    catch_up: CatchUp,
}

impl MembershipController {
    /// Completes learner joins, and cancels the join of any server that has not responded for `timeout`.
    pub(crate) async fn watch_joins(&self, ticker: &Ticker, timeout: Duration) {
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
            if joiners.is_empty() {
                ticker.tick().await;
            } else {
                ticker.tick_after(CHECK_INTERVAL).await;
            }
        }
    }

    async fn check_join(&self, node: ServerId, joiner: &mut Joiner, timeout: Duration) {
        // A lost command is retried after the next check.
        let submit = |change| self.metadata.submit(&MetadataCommand::Members(change));
        let Some(member) = self.metadata.snapshot().members.get(node).cloned() else { return };
        if self.peers.is_running(GroupId::METADATA, node).await {
            joiner.last_seen = Instant::now();
            if member.is_learner
                && joiner.catch_up.blocker(&self.metadata, &self.peers, &self.config, node).await.is_none()
            {
                submit(MemberChange::MarkConverged { node, generation: member.generation });
            }
        } else if joiner.last_seen.elapsed() >= timeout {
            warn!(
                self.conditions.logger(),
                "canceling the join of {node}, which has not responded for {timeout:.0?}"
            );
            submit(MemberChange::CancelJoin(node));
        }
    }
}
