//! Operators who change the roles of servers. The option of a host changes as soon as the operation begins.

use super::Goal;
use crate::{
    plan::Target,
    servers::{Abort, ServerCluster, Step, api::Bootstrap, require},
};

impl ServerCluster {
    /// Starts a new server on a spare machine, as a read replica or as a voter.
    pub(super) fn set_up_as(&mut self, is_learner: bool) -> Step<usize> {
        if self.contact_addresses().iter().any(|address| self.network.has_foreign_server(address)) {
            self.network.stop_foreign_servers();
        }
        let at = self.set_up(Bootstrap::Join(self.contact_addresses()))?;
        self.hosts[at].options.is_learner = is_learner;
        Ok(at)
    }

    pub(in crate::servers) fn prepare_replacement(&mut self, group: usize, target: Target) -> Step<Goal> {
        let old = self.removable(group, target)?;
        Ok(Goal::Replace { old, new: self.set_up_as(self.hosts[old].options.is_learner)? })
    }

    pub(super) fn prepare_promotion(&mut self, group: usize, target: Target) -> Step<Goal> {
        let (aimed, learners) = (self.resolve(group, target)?, self.learners());
        let at = learners
            .into_iter()
            .min_by_key(|at| *at != aimed)
            .ok_or(Abort::Skipped("there is no read replica"))?;
        self.change_role(at, false).map(|()| Goal::Promote(at))
    }

    pub(super) fn prepare_demotion(&mut self, group: usize, target: Target) -> Step<Goal> {
        let at = self.resolve(group, target)?;
        require(!self.hosts[at].options.is_learner, "it is a read replica")?;
        self.change_role(at, true).map(|()| Goal::Demote(at))
    }

    fn change_role(&mut self, at: usize, is_learner: bool) -> Step {
        // An attempt whose operator has given up may still wait on a server that is cut off. It must end before the
        // opposite operation begins, because it would rightly undo that one.
        if self.operators.changed_roles.contains(&at) {
            self.heal()?;
            self.network.is_unreliable = true;
        }
        self.check_dispensable(at)?;
        self.operators.changed_roles.insert(at);
        self.hosts[at].options.is_learner = is_learner;
        Ok(())
    }

    /// Checks that no other operation concerns a server, and that another one will remain a voter.
    pub(super) fn check_dispensable(&self, at: usize) -> Step {
        let stays = |other: usize| {
            self.hosts[other].is_established
                && !self.operators.is_removing(other)
                && !self.operators.is_changing_role(other)
        };
        require(self.lost_data_at.is_none(), "a server that has lost its data is not replaced yet")?;
        require(
            self.hosts[at].is_wanted && stays(at) && !self.operators.is_adding(at),
            "it is joining, leaving or changing its role",
        )?;
        require(self.voters().into_iter().any(|other| other != at && stays(other)), "it is the last voter")
    }
}
