//! Servers that start again at other addresses, as the guide says under "Change addresses".

use std::time::Duration;

use super::directories::after_power_failure;
use crate::{
    counts::Count,
    plan::PowerLoss,
    servers::{
        Abort, ServerCluster, Step,
        api::{Bootstrap, ServerOptions},
        hosts::{Directory, RESTART_AFTER},
        require,
        shared::ProbeKind,
        workload,
    },
};

/// The time after which all servers of a settled cluster have stored each other's addresses.
const STORED_AFTER: Duration = Duration::from_secs(2);

/// How long a server of another cluster keeps an old address.
const REUSED_FOR: Duration = Duration::from_secs(20);

/// How long a latecomer stays away after the others have recovered. They have stopped searching often by then.
const LATE: Duration = Duration::from_secs(12);

impl ServerCluster {
    /// Gives one server another address. It needs no list if it knows where the others are.
    pub(super) fn move_server(&mut self, at: usize, is_reused: bool, downtime: Duration) -> Step<Count> {
        self.check_can_move()?;
        require(self.movable().contains(&at), "it has not joined, was removed, or is damaged")?;
        let settled_since = self.context.lock().settled_since;
        self.give_new_address(at, is_reused, downtime);
        if settled_since.is_none_or(|since| since + STORED_AFTER > self.now()) {
            self.inform(at);
        }
        Ok(Count::ServersMoved)
    }

    /// Changes the addresses of several servers, and checks that the cluster recovers.
    pub(super) fn renumber(
        &mut self,
        rotates: bool,
        informs_all: bool,
        has_latecomer: bool,
        again: Duration,
    ) -> Step {
        self.check_can_move()?;
        let mut moved = self.change_addresses(rotates, informs_all)?;
        if !again.is_zero() {
            self.run_for(again)?;
            moved = self.change_addresses(rotates, informs_all)?;
        }
        // The first of them has the list.
        let late = moved.get(1).copied().filter(|_| has_latecomer && self.can_spare_one());
        let late = late.filter(|at| !self.is_needed_for_repair(*at));
        if let Some(late) = late {
            self.end_network_faults();
            self.keep_down(late, PowerLoss::None);
            self.probe(ProbeKind::Call, vec![0])?;
            self.while_idle(|cluster| cluster.run_for(LATE))?;
        }
        // Operators name servers by their addresses, so no other operation begins until these are known.
        self.heal()?;
        self.probe(ProbeKind::Call, self.wanted_groups())?;
        self.network.is_unreliable = true;
        Ok(())
    }

    fn check_can_move(&mut self) -> Step {
        if !self.was_settled || self.lost_data_at.is_some() {
            self.await_settled()?;
        }
        Ok(())
    }

    /// Returns the hosts whose servers have a place in the cluster, even if they are still joining. One with a damaged
    /// directory may have to take over, which is only possible at its old address.
    fn movable(&self) -> Vec<usize> {
        let mut hosts = self.wanted();
        hosts.retain(|at| !matches!(self.hosts[*at].directory, Directory::New | Directory::Damaged(_)));
        hosts
    }

    /// Returns whether no server is about to join, and so might join another cluster at an old address.
    fn have_all_data(&self) -> bool {
        self.wanted().into_iter().all(|at| matches!(self.hosts[at].directory, Directory::Of(_)))
    }

    /// Returns whether the main group certainly has a majority without any one server.
    fn can_spare_one(&self) -> bool {
        let are_established = self.wanted().into_iter().all(|at| self.hosts[at].is_established);
        are_established
            && self.have_all_data()
            && self.operators.unfinished().is_none()
            && self.voters().len() >= 3
    }

    /// Restarts some servers at other addresses, and returns their hosts. The first one is given the new list in any case.
    fn change_addresses(&mut self, rotates: bool, informs_all: bool) -> Step<Vec<usize>> {
        let mut hosts = self.movable();
        require(!hosts.is_empty(), "no server can move")?;
        let first = self.random.index(hosts.len());
        hosts.rotate_left(first);
        let is_reliable = |at: &usize| {
            let host = &self.hosts[*at];
            host.is_established
                && matches!(host.directory, Directory::Of(_))
                && !self.operators.is_removing(*at)
        };
        let informed =
            hosts.iter().position(is_reliable).ok_or(Abort::Skipped("no server is sure to stay"))?;
        hosts.swap(0, informed);
        if self.random.per_mille(400) {
            hosts.truncate(2 + self.random.index(hosts.len()));
        }
        // An operation would apply to the server that has got the address. A user's database is not on the simulated disk.
        let can_rotate = self.have_all_data() && self.operators.unfinished().is_none() && !workload::exists();
        if rotates && can_rotate && hosts.len() > 1 {
            self.rotate(&hosts);
        } else {
            for at in &hosts {
                let (is_reused, downtime) = (self.random.per_mille(300), self.downtime());
                self.give_new_address(*at, is_reused, downtime);
            }
        }
        hosts.iter().take(if informs_all { hosts.len() } else { 1 }).for_each(|at| self.inform(*at));
        self.context.count(Count::Renumberings);
        self.disturb();
        self.publish_addresses();
        Ok(hosts)
    }

    fn downtime(&mut self) -> Duration {
        self.random.duration(Duration::ZERO, 2 * RESTART_AFTER)
    }

    fn give_new_address(&mut self, at: usize, is_reused: bool, downtime: Duration) {
        self.crash(at, PowerLoss::None, downtime);
        if is_reused && self.have_all_data() && !self.is_address_taken(at) {
            self.start_foreign_server(at, REUSED_FOR);
            self.context.count(Count::ForeignServers);
        }
        let host = &mut self.hosts[at];
        host.port += 1;
        host.options.address = format!("{}:{}", host.machine.host(), host.port);
        // An old copy of any directory may know none of the current addresses.
        self.hosts.iter_mut().for_each(|host| host.copy = None);
    }

    /// Gives each of these machines the disk and the program of the next one. The addresses stay with the machines.
    fn rotate(&mut self, hosts: &[usize]) {
        self.end_network_faults();
        let mut servers = Vec::new();
        for at in hosts {
            self.crash(*at, PowerLoss::Whole, Duration::ZERO);
            let host = &self.hosts[*at];
            let disk = after_power_failure(&host.machine.disk(), self.random.number());
            servers.push((disk, host.directory, host.is_established, host.options.clone()));
        }
        servers.rotate_left(1);
        for (at, (disk, directory, is_established, options)) in hosts.iter().zip(servers) {
            let downtime = self.downtime();
            self.replace_disk(*at, disk, directory, downtime);
            let host = &mut self.hosts[*at];
            (host.is_established, host.options) =
                (is_established, ServerOptions { address: host.address(), ..options });
        }
        self.hosts.iter_mut().for_each(|host| host.copy = None);
        self.context.count(Count::AddressesRotated);
    }

    /// Gives a server that is down the addresses of all others.
    fn inform(&mut self, at: usize) {
        let others = self.wanted().into_iter().filter(|other| *other != at);
        let others: Vec<_> = others.map(|other| self.hosts[other].address()).collect();
        if !others.is_empty() {
            self.hosts[at].options.bootstrap = Bootstrap::Join(others);
        }
    }
}
