//! Checks that a slow state machine or link is not mistaken for a dead server. No other faults are active.

use std::time::Duration;

use quorate::Consistency;

use super::outage::{check_service, complete_operations};
use crate::{
    clients::probes::{ProbeKind, Probes},
    cluster::ServerCluster,
    commands::{Blob, Command, Query},
    context::{Step, local},
    ledger::load::{self, SLOW},
    operators::Goal,
    plan::{AdminOp, Fault, Target, Via},
    servers::{handle::Request, injector::UNTIL_ENDED},
};

/// The size of a command that takes longer than [`SLOW`] to cross a slow link.
pub(super) const LARGE_BYTES: usize = 250_000;

/// Runs a slow query on one server. If the query blocks the state machine, the other servers must keep
/// serving clients. If it runs in the background, all servers must.
pub(super) fn slow_query(cluster: &mut ServerCluster, group: usize, target: Target) -> Step {
    cluster.heal()?;
    let at = cluster.hosts.resolve(group, target)?;
    let address = cluster.hosts[at].address();
    let has_replica = cluster
        .hosts
        .statuses()
        .all(|status| status.group(group).is_some_and(|overview| overview.servers.contains(&address)));
    let group = if has_replica { group } else { 0 };
    cluster.probe(ProbeKind::Connect(at), vec![group])?;
    load::hold_queries();
    let blocked = if cluster.random.per_mille(500) { Some(at) } else { None };
    let query = if blocked.is_some() { Query::SlowGet } else { Query::BackgroundGet };
    let query = Request::Query(Consistency::Local, query);
    let program = cluster.clients.start_one_shot(group, vec![address], |caller| caller.send(query));
    cluster.expect(|_| (load::query_runs() == 0).then(|| "a slow query has not started".to_owned()))?;
    cluster.run_for(SLOW)?;
    if blocked.is_none() || cluster.hosts.voters().len() >= 3 {
        // Other groups may share the thread that is blocked.
        let groups = cluster.hosts.groups_with_majority(blocked.as_slice());
        local::<Probes>().borrow_mut().blocked_host = blocked;
        cluster.probe(ProbeKind::Call, groups.clone())?;
        check_service(cluster, &groups)?;
        if groups.contains(&group) {
            read_first_from(cluster, group, at)?;
        }
        local::<Probes>().borrow_mut().blocked_host = None;
    }
    let runs = load::query_runs();
    load::release_queries();
    if runs > 1 {
        return Err(cluster.context.violate(
            group,
            "single execution of a slow query",
            format!("the query started {runs} times"),
        ));
    }
    cluster.await_one_shot(program, "a slow query")?;
    cluster.hosts.disturb();
    Ok(())
}

/// Sends a local read to host `at` from a new client. A leader change does not redirect such a read.
fn read_first_from(cluster: &mut ServerCluster, group: usize, at: usize) -> Step {
    let query = Request::Query(Consistency::Local, Query::Get);
    let addresses = vec![cluster.hosts[at].address()];
    let program = cluster.clients.start_one_shot(group, addresses, |caller| caller.send(query));
    cluster.await_one_shot(program, "a local read")?;
    Ok(())
}

/// Sends a large command and takes a backup over slow links. Then adds a server, which must receive the large
/// state, and finally shrinks the state again.
pub(super) fn large_command(cluster: &mut ServerCluster) -> Step {
    cluster.heal()?;
    for at in cluster.hosts.wanted() {
        cluster.hosts.add_fault(at, Fault::SlowClientLinks, UNTIL_ENDED);
    }
    // Without pre-vote, a follower would time out while the large entry crosses a slow link, and disrupt the
    // leader (thesis §9.6).
    if cluster.hosts.voters().len() >= 3 && cluster.context.plan.nodes.pre_vote {
        let follower = cluster.hosts.resolve(0, Target::Follower)?;
        cluster.hosts.add_fault(follower, Fault::SlowLinks, UNTIL_ENDED);
    }
    store(cluster, LARGE_BYTES)?;
    cluster.converge()?;
    cluster.operators.begin_job(&mut cluster.hosts, 0, Goal::Backup, Via::Admin, Duration::ZERO, true);
    cluster.expect(|cluster| cluster.operators.unfinished())?;
    cluster.hosts.end_faults();
    complete_operations(cluster, 0, &[AdminOp::Join], Via::Admin)?;
    store(cluster, 0)?;
    Ok(())
}

/// Stores a blob of `bytes` bytes in the main group, replacing the previous one.
pub fn store(cluster: &mut ServerCluster, bytes: usize) -> Step {
    let what = format!("a command of {bytes} bytes");
    cluster.run_one_shot(0, &what, move |caller| {
        caller.send(Request::Call(Command::Store(caller.next_number(), Blob::new(bytes))))
    })?;
    Ok(())
}
