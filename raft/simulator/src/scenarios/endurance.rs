//! Checks that the cluster makes progress during a single long-lasting fault.

use std::time::Duration;

use quorate::{
    client::CallError,
    node::{RejectionReason, UnknownReason},
};

use crate::{
    clients::caller::Caller,
    cluster::ServerCluster,
    commands::{Blob, Command},
    context::{Step, local, names, require},
    os,
    plan::{Direction, Fault, PowerLoss, Target},
    servers::{config::SessionLimits, handle::Request, injector::UNTIL_ENDED},
};

/// The backoff before a rejected command is retried.
const PAUSE: Duration = Duration::from_millis(200);

/// Injects a lasting fault on one machine, and checks that the other servers keep applying commands.
pub(crate) fn sustain_fault(cluster: &mut ServerCluster, target: Target, fault: Fault) -> Step {
    let nodes = &cluster.context.plan.nodes;
    let is_one_way = matches!(fault, Fault::Isolate(Direction::Inbound));
    // A server that can send but not receive blocks progress without check-quorum (thesis §6.2) and pre-vote
    // (thesis §9.6).
    require(!is_one_way || (nodes.pre_vote && nodes.check_quorum), "it needs pre-vote and check-quorum")?;
    cluster.heal()?;
    require(cluster.hosts.voters().len() >= 3, "the cluster has too few servers")?;
    let at = cluster.hosts.resolve(0, target)?;
    cluster.hosts.add_fault(at, fault, UNTIL_ENDED);
    cluster.hosts.disturb();
    // These commands use up any preallocated space that remains on a full disk.
    let program = cluster.clients.start_one_shot(0, cluster.hosts.members_except(at), |caller| {
        for _ in 0..10 {
            until_accepted(|| pad(caller, 4_000))?;
        }
        until_accepted(|| caller.append())
    });
    cluster.await_one_shot(program, &format!("a client during {fault:?} on {}", names::server(at)))?;
    cluster.hosts.end_faults();
    Ok(())
}

/// Slows down the disks and crashes the leader. Checks that a client is served before the disks recover.
pub(super) fn fail_over_on_slow_disks(
    cluster: &mut ServerCluster,
    fsync: Duration,
    has_fast_disk: bool,
) -> Step {
    cluster.heal()?;
    require(cluster.hosts.voters().len() >= 3, "the cluster has too few servers")?;
    let leader = cluster.hosts.resolve(0, Target::Leader)?;
    let fast = if has_fast_disk { Some(cluster.hosts.resolve(0, Target::Follower)?) } else { None };
    for at in cluster.hosts.wanted() {
        if Some(at) != fast {
            cluster.hosts.add_fault(at, Fault::SlowDisk(fsync), UNTIL_ENDED);
        }
    }
    // Followers notice a killed process at once, and a power failure only after an election timeout.
    let power = if cluster.random.per_mille(500) { PowerLoss::Whole } else { PowerLoss::None };
    cluster.hosts.keep_down(leader, power);
    let addresses = cluster.hosts.members_except(leader);
    let program = cluster.clients.start_one_shot(0, addresses, |caller| until_accepted(|| caller.append()));
    cluster.await_one_shot(program, &format!("a client with fsyncs of {fsync:?}"))?;
    cluster.hosts.end_faults();
    cluster.hosts[leader].start_at = Some(cluster.now());
    Ok(())
}

/// Retries a command for as long as it is rejected because the leader's disk is full, that is, until another
/// leader takes over.
fn until_accepted<T>(send: impl Fn() -> Result<T, CallError>) -> Result<T, CallError> {
    loop {
        match send() {
            Err(CallError::Rejected(rejection)) if rejection.reason == RejectionReason::StorageFull => {
                os::sleep(PAUSE);
            }
            // While the command was pending, a burst from another client may have evicted this client's
            // session.
            Err(CallError::Unknown(UnknownReason::Undecided))
                if local::<SessionLimits>().borrow().small.is_some() => {}
            result => return result,
        }
    }
}

/// Sends a command with `bytes` of padding.
pub fn pad(caller: &Caller, bytes: usize) -> Result<(), CallError> {
    caller.send(Request::Call(Command::Padded(caller.next_number(), Blob::new(bytes)))).map(drop)
}
