//! Keeps a server and its cluster in touch: tells the others its address, stores theirs, and finds out if the server was
//! removed.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use slog::{Logger, info};

use super::periodic::Periodic;
use crate::{
    cluster::{Cluster, PROBE_TIMEOUT, RESPONSE_TIMEOUT},
    consensus::NodeId,
    data_dir::{DataDir, Stage},
    env::{self, Instant},
    error::ServerError,
    health::{Kind, raise},
    metadata::{Admission, Member, MemberState, NewMember},
    protocol::{Request, Response},
    runtime::StopReason,
    task::timeout,
};

/// The shortest and the longest pause before a server registers itself again. The pause is not shortened after a success,
/// because two servers with copies of the same directory would replace each other's address all the time.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

/// The registration of this server in its cluster.
pub(super) struct Registration {
    cluster: Arc<Cluster>,
    directory: DataDir,
    /// The current address of this server.
    address: String,
    /// Makes the metadata current after the start.
    refresh: Periodic<bool>,
    /// Reports the versions of the program.
    report: Periodic<()>,
    /// Whether the server has logged that it is ready.
    is_ready: bool,
    /// When the server last had a leader, and was listed with its address.
    last_well: Instant,
    /// Returns whether the server was removed.
    register: Periodic<bool>,
    was_removed: bool,
    /// A counter that selects the server to ask next.
    turn: usize,
    logger: Logger,
}

impl Registration {
    pub(super) fn new(cluster: &Arc<Cluster>, directory: DataDir, address: String, logger: Logger) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            directory,
            address,
            refresh: Periodic::new((Duration::ZERO, Duration::ZERO), 0),
            report: Periodic::new((Duration::ZERO, Duration::ZERO), 0),
            is_ready: false,
            last_well: Instant::now(),
            register: Periodic::new(PAUSE, cluster.context.seed),
            was_removed: false,
            turn: 0,
            logger,
        }
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        // The result shows in the metadata.
        let _have_ended = (self.refresh.poll(context), self.report.poll(context));
        self.was_removed |= self.register.poll(context) == Poll::Ready(true);
    }

    /// Does what is due. Returns whether the server still belongs to its cluster. Other servers have lately answered at
    /// the addresses in `reached`.
    pub(super) fn reconcile(&mut self, reached: &[String]) -> bool {
        let Stage::Member { admission, log } = self.directory.identity().stage.clone() else { return false };
        let (cluster, own) = (Arc::clone(&self.cluster), self.cluster.context.server);
        let metadata = &cluster.context.metadata;
        if self.was_removed || metadata.read().members.was_removed(own) {
            let written = self.directory.set_stage(Stage::Removed);
            self.record_write(written);
            cluster.fail(&StopReason::Removed);
            return false;
        }
        if let Some(reason) = cluster.stop_reason().filter(|_| cluster.main.ended().is_none()) {
            cluster.fail(&reason);
        }
        let has_leader = cluster.metadata_replica.node.status().core.leader.is_some();
        if has_leader && !metadata.is_current() && self.refresh.is_due() {
            let cluster = Arc::clone(&cluster);
            self.refresh.start(async move { cluster.refresh().await });
        }
        if has_leader && metadata.is_current() {
            self.log_if_ready();
            if self.report.is_due()
                && let Some(command) = cluster.unreported_versions()
            {
                let cluster = Arc::clone(&cluster);
                self.report
                    .start(async move { drop(timeout(RESPONSE_TIMEOUT, cluster.propose(&[command])).await) });
            }
        }
        let latest = Admission { addresses: metadata.latest_addresses(), ..admission.clone() };
        self.register_if_due(has_leader, reached);
        let mut written = Ok(());
        if latest != admission {
            written = self.directory.set_stage(Stage::Member { admission: latest, log });
        }
        self.record_write(written);
        true
    }

    fn log_if_ready(&mut self) {
        let Some(main) = (!self.is_ready).then(|| self.cluster.status().core) else { return };
        let is_learner = |member: &Member| member.is_learner && member.state == MemberState::Settled;
        let has_role = main.membership.voters.contains(main.id)
            || self.cluster.context.metadata.read().members.get(main.id).is_some_and(is_learner);
        self.is_ready = has_role && main.leader.is_some();
        if !self.is_ready {
            return;
        }
        let others = main.membership.voters.incoming.nodes().iter().filter(|node| **node != main.id);
        let others: Vec<_> = others.map(NodeId::to_string).collect();
        let together =
            if others.is_empty() { String::new() } else { format!(", together with {}", others.join(", ")) };
        info!(self.logger, "ready for commands and reads{together}");
    }

    /// Registers this server again if it has moved. If the others have removed it, or know an old address of it, it hears
    /// no leader, so it has to ask them.
    fn register_if_due(&mut self, has_leader: bool, reached: &[String]) {
        let cluster = Arc::clone(&self.cluster);
        let listed = cluster.context.metadata.listed_addresses().remove(&cluster.context.server);
        if has_leader && listed.is_none_or(|listed| listed == self.address) {
            self.last_well = Instant::now();
        }
        if self.last_well.elapsed() < PAUSE.0 || !self.register.is_due() {
            return;
        }
        let new_member = NewMember::new(&self.address, self.directory.identity().store);
        if has_leader {
            return self.register.start(register_move(cluster, new_member, self.logger.clone()));
        }
        self.turn += 1;
        let Some(other) = reached.get(self.turn % reached.len().max(1)) else { return };
        let connection = cluster.pool.to(other);
        let request = Request::Join { new_member, clock_ms: env::unix_millis() };
        self.register.start(async move {
            matches!(connection.call(&request, PROBE_TIMEOUT).await, Ok(Response::Removed))
        });
    }

    fn record_write(&mut self, written: Result<(), ServerError>) {
        let conditions = &self.cluster.context.conditions;
        if let Err(error) = written {
            raise!(
                conditions,
                Kind::DirectoryUnwritable,
                "this server cannot store a change of the cluster in its directory, and will try again: {error}"
            );
        } else {
            conditions.clear(Kind::DirectoryUnwritable);
        }
    }
}

/// Writes the new address of this server into the metadata. Returns whether the server was removed.
async fn register_move(cluster: Arc<Cluster>, moved: NewMember, logger: Logger) -> bool {
    let address = moved.address.clone();
    match timeout(RESPONSE_TIMEOUT, cluster.register(moved)).await {
        Some(Response::Admitted(_)) => {
            info!(logger, # "membership", "this server has moved to {address}, and the others know it");
        }
        Some(Response::Failed(reason)) => {
            raise!(
                cluster.context.conditions,
                Kind::AddressTaken,
                "this server cannot register its address: {reason}"
            );
        }
        Some(Response::Removed) => return true,
        _ => {}
    }
    false
}
