//! Repairs the metadata and the main group before the server starts.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{assembly::Admitted, startup::CONNECTIONS_MAX};
use crate::{
    client::ConnectionPool,
    cluster::{RemotePeers, RepairSource, discover},
    consensus::{Envelope, NodeId, SnapshotStatus},
    env::{Instant, thread},
    error::ServerError,
    group::GroupId,
    health::{Kind, raise},
    repair::{Progress, Repairer},
    replica::ServerContext,
    rpc::{AdmissionControl, DamagedService, RpcServer},
    storage::DiskLog,
    task::block_on,
    transport::Inbox,
    util::backoff::Backoff,
};

/// The shortest and the longest pause before the other servers are asked again.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Takes the place of the node of the metadata, to which the other servers already send messages.
struct Discard;

impl Inbox for Discard {
    fn deliver(&self, _envelope: Envelope) {}

    fn report_unreachable(&self, _node: NodeId) {}

    fn report_snapshot(&self, _node: NodeId, _status: SnapshotStatus) {}
}

impl Admitted {
    /// Returns when neither `group` nor the metadata, which start last, are damaged. Meanwhile the other servers can read this one's log.
    pub(super) fn repair(
        &self,
        context: &ServerContext,
        group: GroupId,
        repairer: &mut Repairer,
    ) -> Result<(), ServerError> {
        let Some(log) = context.resources().map(|resources| resources.log) else { return Ok(()) };
        let mut groups = vec![GroupId::METADATA, group];
        groups.dedup();
        groups.retain(|group| log.is_damaged(*group));
        if groups.is_empty() {
            return Ok(());
        }
        let (config, source) =
            (&self.settings.config, RepairSource { server: context.server, log: log.clone(), cluster: None });
        let service = Arc::new(DamagedService::new(
            source,
            Arc::downgrade(&context.metadata),
            config.tcp.max_message_bytes,
        ));
        if let Some(transport) = &context.transport {
            let control = AdmissionControl::new(config.max_client_bytes, config.max_client_commands);
            let service = Arc::clone(&service);
            let rpc = RpcServer::start(
                service,
                control,
                CONNECTIONS_MAX,
                config.tcp.max_message_bytes,
                &context.conditions,
            );
            transport.attach(Discard);
            transport.accept_clients(Arc::new(rpc.map_err(ServerError::Thread)?));
        }
        let pool = self.pool(context);
        let repaired = self.await_repair(context, (&log, &groups), &pool, repairer, &service);
        pool.close();
        service.stop();
        repaired
    }

    fn await_repair(
        &self,
        context: &ServerContext,
        (log, groups): (&DiskLog, &[GroupId]),
        pool: &ConnectionPool,
        repairer: &mut Repairer,
        service: &DamagedService,
    ) -> Result<(), ServerError> {
        let (since, mut pauses) = (Instant::now(), Backoff::new(PAUSE.0, PAUSE.1, context.seed));
        let mut addresses: BTreeSet<_> = self.settings.mode.addresses().iter().cloned().collect();
        loop {
            let peers = RemotePeers::new(pool, context, &addresses);
            let reason = match repairer
                .round(log, groups, &peers)
                .into_iter()
                .find(|(_, it)| *it != Progress::Repaired)
            {
                Some((_, Progress::Waiting(reason))) => reason,
                Some((_, Progress::Underway | Progress::NeedsSnapshot { .. })) => continue,
                Some((_, Progress::Repaired)) | None => {
                    context.conditions.clear(Kind::DataDamaged);
                    return Ok(());
                }
            };
            // A log that has failed takes no repair until it is opened again.
            log.damaged_groups().map_err(|error| ServerError::Stopped(error.into()))?;
            if peers.is_empty() || self.settings.timeout.is_some_and(|timeout| since.elapsed() >= timeout) {
                return Err(ServerError::NotRepaired { path: self.directory.join("log"), reason });
            }
            raise!(
                context.conditions,
                Kind::DataDamaged,
                "this server cannot start yet, because its data are damaged: {reason}"
            );
            *service.obstacle.lock() = format!("its data are damaged: {reason}");
            // The servers may have moved, and only some of them may know where the others are.
            addresses.extend(block_on(discover(pool, context, &self.address, addresses.clone())).hints);
            thread::sleep(pauses.next());
        }
    }
}
