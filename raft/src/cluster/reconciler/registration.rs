//! Keeps a server and its cluster in touch: tells the others its address, stores theirs, and finds out if the server was
//! removed.

use std::time::Duration;

use slog::info;

use super::{Reconciler, pause, tick, when};
use crate::{
    cluster::RESPONSE_TIMEOUT,
    data_dir::{DataDir, Stage},
    health::{Kind, event},
    metadata::{Member, MemberInfo, MemberState, NewMember},
    protocol::Response,
    task::timeout,
    util::{backoff::Backoff, list},
};

/// The shortest and the longest pause before a server registers itself again. The pause is not shortened after a success,
/// because two servers with copies of the same directory would replace each other's address all the time.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

impl Reconciler {
    /// Makes the metadata current after the start, and then reports the versions of the program.
    pub(super) async fn follow_metadata(&self) {
        let cluster = &self.cluster;
        loop {
            if self.has_leader() && !cluster.context.metadata.has_synced() {
                cluster.sync_metadata().await;
            } else if let Some(command) = cluster.unreported_versions().filter(|_| self.has_leader()) {
                timeout(RESPONSE_TIMEOUT, cluster.propose(&[command])).await;
            }
            tick().await;
        }
    }

    /// Writes the address of this server into the metadata whenever they have another one.
    pub(super) async fn register_address(&self, dir_id: u64) {
        let (context, address) = (&self.cluster.context, &self.address);
        let mut pauses = Backoff::new(PAUSE.0, PAUSE.1, context.seed);
        let has_moved =
            || context.metadata.read().members.get(context.server).is_some_and(|own| own.address != *address);
        loop {
            when(|| (context.metadata.has_synced() && has_moved() && self.has_leader()).then_some(())).await;
            match timeout(RESPONSE_TIMEOUT, self.cluster.register(NewMember::new(address, dir_id))).await {
                Some(Response::Value(_)) => {
                    info!(self.conditions.logger(), # "membership", "this server has moved to {address}, and the others know it");
                }
                Some(Response::Failed(reason)) => {
                    event!(
                        context.conditions,
                        "address_taken",
                        "this server cannot register its address: {reason}"
                    );
                }
                _ => {}
            }
            pause(pauses.next()).await;
        }
    }

    /// Logs when the server has its role and a leader for the first time.
    pub(super) async fn log_readiness(&self) {
        let metadata = &self.cluster.context.metadata;
        let is_learner = |member: &Member| member.is_learner && member.state == MemberState::Active;
        let ready = || {
            let main = metadata.has_synced().then(|| self.cluster.main_status().core)?;
            let has_role = main.membership.voters.contains(main.id)
                || metadata.read().members.get(main.id).is_some_and(is_learner);
            (has_role && main.leader.is_some()).then_some(main)
        };
        let main = when(ready).await;
        let commit = self.cluster.main_status().leader_commit;
        when(|| (self.cluster.main_status().core.applied >= commit).then_some(())).await;
        let others = main.membership.voters.incoming.nodes().iter().filter(|node| **node != main.id);
        let others = list(others);
        let together = if others.is_empty() { others } else { format!(", together with {others}") };
        info!(self.conditions.logger(), "ready for commands and reads{together}");
    }

    /// Stores the addresses of the others whenever they change, and stops the server if one of its two groups has stopped. Returns
    /// when the metadata say that it was removed.
    pub(super) async fn update_directory(&self, directory: &mut DataDir) {
        let (cluster, metadata) = (&self.cluster, &self.cluster.context.metadata);
        while !metadata.read().members.was_removed(cluster.context.server) {
            if let Some(reason) = cluster.stop_reason().filter(|_| cluster.main.ended().is_none()) {
                cluster.fail(&reason);
            }
            if let Stage::Member { info, log } = directory.identity().stage.clone() {
                let info = MemberInfo { addresses: metadata.latest_addresses(), ..info };
                self.store_stage(directory, Stage::Member { info, log });
            }
            tick().await;
        }
    }

    pub(super) fn store_stage(&self, directory: &mut DataDir, stage: Stage) {
        let error = (directory.identity().stage != stage).then(|| directory.set_stage(stage).err()).flatten();
        let message = |error| {
            format!(
                "this server cannot store a change of the cluster in its directory, and will try again: {error}"
            )
        };
        self.cluster.context.conditions.set(Kind::DirectoryUnwritable, error.map(message));
    }
}
