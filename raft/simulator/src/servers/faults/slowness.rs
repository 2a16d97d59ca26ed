//! A slow state machine or a slow link must not be taken for a dead server. Nothing else fails meanwhile.

use std::time::Duration;

use quorate::Consistency;

use crate::{
    counts::Count,
    plan::{AdminOp, Target, Via},
    servers::{
        ServerCluster, Step,
        admin::Goal,
        api::Request,
        ledger::Command,
        load::{self, Blob, SLOW},
        shared::ProbeKind,
    },
    world::Fault,
};

/// A command of this size needs more than [`SLOW`] on a slow link.
const LARGE_BYTES: usize = 250_000;

/// Longer than any action takes.
const UNTIL_ENDED: Duration = Duration::from_secs(3600);

impl ServerCluster {
    /// Blocks a state machine with a query, and checks that the other servers continue. Or runs the query in the
    /// background, and checks that all servers continue.
    pub(super) fn slow_query(&mut self, group: usize, target: Target) -> Step {
        self.heal()?;
        let at = self.resolve(group, target)?;
        let address = self.hosts[at].address();
        let has_replica = self
            .statuses()
            .all(|status| status.group(group).is_some_and(|overview| overview.servers.contains(&address)));
        let group = if has_replica { group } else { 0 };
        self.probe(ProbeKind::Connect(at), vec![group])?;
        load::hold_queries();
        let blocked = self.random.per_mille(500).then_some(at);
        let command = if blocked.is_some() { Command::SlowGet } else { Command::BackgroundGet };
        let query = Request::Query(Consistency::Local, command);
        let program = self.start_one_shot(group, vec![address], |caller| caller.send(query));
        self.expect(|_| (load::query_runs() == 0).then(|| "a slow query has not begun".to_owned()))?;
        self.context.count(Count::SlowQueries);
        self.run_for(SLOW)?;
        if blocked.is_none() || self.voters().len() >= 3 {
            // Other groups may share the thread that is blocked.
            let groups = self.groups_with_majority(blocked.as_slice());
            self.context.lock().blocked = blocked;
            self.probe(ProbeKind::Call, groups.clone())?;
            self.check_service(&groups)?;
            self.context.lock().blocked = None;
        }
        let runs = load::query_runs();
        load::release_queries();
        if runs > 1 {
            return Err(self.violate(group, "one run of a slow query", format!("it has begun {runs} times")));
        }
        self.await_one_shot(program, "a slow query")?;
        self.network.is_unreliable = true;
        self.disturb();
        Ok(())
    }

    /// Sends a large command and takes a backup over slow links. Then lets a server join, and makes the state small again.
    pub(super) fn large_command(&mut self) -> Step {
        self.heal()?;
        for at in self.wanted() {
            self.add_fault(&Fault::SlowClientLinks(at), UNTIL_ENDED);
        }
        if self.voters().len() >= 3 {
            let follower = self.resolve(0, Target::Follower)?;
            self.add_fault(&Fault::SlowLinks(follower), UNTIL_ENDED);
        }
        self.store(LARGE_BYTES)?;
        self.context.count(Count::LargeCommands);
        self.converge()?;
        self.begin_job(0, Goal::Backup, Via::Admin, Duration::ZERO, true);
        self.expect(|cluster| cluster.operators.unfinished())?;
        self.end_network_faults();
        self.complete_operations(0, &[AdminOp::Join], Via::Admin)?;
        self.store(0)?;
        self.network.is_unreliable = true;
        Ok(())
    }

    fn store(&mut self, bytes: usize) -> Step {
        let what = format!("a command of {bytes} bytes");
        self.run_one_shot(0, &what, move |caller| {
            caller.send(Request::Call(Command::Store(caller.next_number(), Blob::new(bytes))))
        })?;
        Ok(())
    }
}
