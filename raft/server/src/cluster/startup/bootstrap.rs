//! The protocol by which servers create a cluster together, without a coordinator.
//!
//! All servers are given the same list of addresses. Each of them has chosen a random number for its
//! directory, the **directory id**. The servers repeatedly ask each other for their [`BootstrapState`], and
//! go through three stages, as in a two-phase commit:
//!
//! 1. **Proposed.** A server sends its directory id and its list to the others. When all others have proposed
//!    the same list, it knows all directory ids. Together they are the [`InitialMembers`].
//! 2. **Prepared.** It first stores these members on disk, and then tells the others that it is prepared for
//!    them. It never prepares for other members.
//! 3. **Created.** When all others have answered that they are prepared for the same members, the cluster
//!    exists. The cluster's id is a hash of its initial members, and the node id of each server is its
//!    position among them.
//!
//! **This cannot create two clusters.** A cluster exists only if all of its directories are prepared for it,
//! and each directory is prepared only once. So two clusters never have a directory in common. A server whose
//! directory was emptied has a new directory id. The others no longer propose, because they are prepared, and
//! they tell this server to join.
//!
//! **Servers can crash at any time.** A server that was prepared continues with the same members after its
//! restart. If the cluster was created meanwhile, any member tells it so.
//!
//! **If a directory is emptied, the bootstrap may have to be repeated.** Suppose that the others are prepared
//! for members of which one has lost its directory. There are two cases. If one of them has learned that this
//! member was prepared too, the cluster exists or will exist soon, and the emptied server must join it. If
//! none of them has learned it, the cluster can never exist, and all servers must start again. They may only
//! be told to start again when it is certain that no cluster exists. So a server **gives up** if it finds
//! such a conflict at a server that it does not know to be prepared. From then on it does not create the
//! cluster, and tells the others so. The bootstrap fails when all servers have given up
//! ([`Bootstrap::failure`]). This does not depend on time, so it is also noticed if the servers are restarted
//! often.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    error::JoinError,
    metadata::{InitialMember, InitialMembers},
    protocol::BootstrapState,
    util::list,
};

/// The server at this address does not agree with this one's list.
#[derive(Debug, thiserror::Error)]
pub(super) enum ListMismatch {
    #[error(
        "{} has another list of the cluster's servers ({}): start all of them with the same list",
        .0, list(.1)
    )]
    OtherList(String, BTreeSet<String>),
    #[error("the server at {0} uses the address {1} itself: use the same address in the list")]
    OtherAddress(String, String),
}

/// The next step of a server.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Ask the others for their states.
    Ask,
    /// Join the cluster that the server at this address has created without this one.
    Join(String),
    /// Store these servers on disk, and then call [`Bootstrap::prepare`].
    Prepare(InitialMembers),
    /// Start as a member of this cluster.
    Begin(InitialMembers),
}

/// The reasons why another server cannot create the cluster with this server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Conflict {
    /// One of the two is prepared for members of which one has lost its directory.
    Emptied,
    /// The other server was configured to join a cluster.
    Joins,
}

/// The bootstrap of a cluster from the perspective of one server.
#[derive(Default)]
pub(super) struct Bootstrap {
    own: InitialMember,
    addresses: BTreeSet<String>,
    /// The servers that have proposed this cluster, including this server, by their addresses.
    proposed: BTreeMap<String, InitialMember>,
    /// The members for which another server is prepared. This server is one of them.
    offered: Option<InitialMembers>,
    prepared: Option<InitialMembers>,
    /// The other servers that are prepared for the same members.
    prepared_too: BTreeSet<String>,
    /// The servers that cannot create this cluster according to their latest answer.
    conflicting: BTreeSet<String>,
    /// The server because of which this one has given up, and the reason.
    given_up_on: Option<(String, Conflict)>,
    /// The other servers that have given up or are joining, according to their latest answer.
    given_up_too: BTreeSet<String>,
    is_created: bool,
    /// A server that belongs to a cluster without this one.
    foreign: Option<String>,
}

impl Bootstrap {
    /// Begins or continues the bootstrap. `addresses` contains the addresses of all servers, including `own`.
    /// `prepared` contains the members for which this server was prepared before its restart.
    pub(super) fn new(
        own: InitialMember,
        addresses: BTreeSet<String>,
        prepared: Option<InitialMembers>,
    ) -> Result<Self, JoinError> {
        let is_same = |members: &InitialMembers| members.addresses().eq(&addresses);
        if let Some(members) = prepared.as_ref().filter(|members| !is_same(members)) {
            return Err(JoinError::ListChanged { earlier: members.addresses().cloned().collect() });
        }
        let proposed = BTreeMap::from([(own.address.clone(), own.clone())]);
        Ok(Self { own, addresses, proposed, prepared, ..Self::default() })
    }

    /// Returns the state that this server tells the others.
    pub(super) fn state(&self) -> BootstrapState {
        let has_given_up = self.has_given_up();
        match &self.prepared {
            Some(members) => BootstrapState::Prepared { members: members.clone(), has_given_up },
            None => BootstrapState::Proposed {
                member: self.own.clone(),
                addresses: self.addresses.clone(),
                has_given_up,
            },
        }
    }

    pub(super) const fn has_given_up(&self) -> bool {
        self.given_up_on.is_some()
    }

    /// Returns the id of the cluster for which this server is prepared.
    pub(super) fn prepared_cluster(&self) -> Option<u64> {
        self.prepared.as_ref().map(InitialMembers::cluster)
    }

    /// Returns the servers that must be asked, because this server does not know enough about them. If one
    /// server cannot create this cluster, all others are asked repeatedly, because they may already have
    /// created it.
    pub(super) fn pending(&self) -> impl Iterator<Item = &String> {
        let is_known = |address: &&String| match self.prepared {
            _ if !self.conflicting.is_empty() || self.has_given_up() => false,
            Some(_) => self.prepared_too.contains(*address),
            None => self.proposed.contains_key(*address),
        };
        self.others().filter(move |address| !is_known(address))
    }

    /// Processes the answer of the server at `address`, which is one of the initial members.
    ///
    /// # Errors
    /// [`ListMismatch`] if these servers cannot create a cluster together.
    pub(super) fn receive(&mut self, address: &str, state: BootstrapState) -> Result<(), ListMismatch> {
        if let BootstrapState::Proposed { has_given_up: true, .. }
        | BootstrapState::Prepared { has_given_up: true, .. }
        | BootstrapState::Joining = state
        {
            self.given_up_too.insert(address.to_owned());
        } else {
            self.given_up_too.remove(address);
        }
        match state {
            BootstrapState::Proposed { member, addresses, .. } => {
                self.on_proposed(address, member, &addresses)
            }
            BootstrapState::Prepared { members, .. } => {
                if !self.on_prepared(address, members) {
                    self.record_conflict(address, Conflict::Emptied);
                }
                Ok(())
            }
            BootstrapState::Created(members) => {
                let is_ours = self.on_prepared(address, members);
                self.is_created |= is_ours;
                self.foreign = (!is_ours).then(|| address.to_owned()).or(self.foreign.take());
                Ok(())
            }
            BootstrapState::Joining => {
                self.record_conflict(address, Conflict::Joins);
                Ok(())
            }
        }
    }

    fn on_proposed(
        &mut self,
        address: &str,
        member: InitialMember,
        addresses: &BTreeSet<String>,
    ) -> Result<(), ListMismatch> {
        if *addresses != self.addresses {
            return Err(ListMismatch::OtherList(address.to_owned(), addresses.clone()));
        }
        if member.address != address {
            return Err(ListMismatch::OtherAddress(address.to_owned(), member.address));
        }
        let expected = self.prepared.as_ref().and_then(|members| members.at(address));
        if expected.is_some_and(|prepared| prepared.dir_id != member.dir_id) {
            self.record_conflict(address, Conflict::Emptied);
            return Ok(());
        }
        self.conflicting.remove(address);
        self.proposed.insert(address.to_owned(), member);
        Ok(())
    }

    /// Notes that the server at `address` cannot create this cluster. A later answer can change this.
    fn record_conflict(&mut self, address: &str, conflict: Conflict) {
        self.proposed.remove(address);
        self.conflicting.insert(address.to_owned());
        if !self.prepared_too.contains(address) {
            self.given_up_on.get_or_insert_with(|| (address.to_owned(), conflict));
        }
    }

    /// Processes the answer of a server that is prepared for `members`. Returns `false` if this server is not
    /// one of them, or is prepared for others.
    fn on_prepared(&mut self, address: &str, members: InitialMembers) -> bool {
        let is_free = self.prepared.as_ref().or(self.offered.as_ref()).is_none_or(|known| *known == members);
        if members.node_of(self.own.dir_id).is_none() || !is_free {
            return false;
        }
        self.conflicting.remove(address);
        self.prepared_too.insert(address.to_owned());
        self.offered = Some(members);
        true
    }

    pub(super) fn others(&self) -> impl Iterator<Item = &String> {
        self.addresses.iter().filter(|address| **address != self.own.address)
    }

    /// Returns the reason why the cluster cannot be created, if all servers have given up.
    pub(super) fn failure(&self) -> Option<JoinError> {
        let is_certain = !self.is_created
            && self.foreign.is_none()
            && self.others().all(|other| self.given_up_too.contains(other));
        if !is_certain {
            return None;
        }
        let (address, conflict) = self.given_up_on.clone()?;
        Some(match conflict {
            Conflict::Emptied => JoinError::MemberEmptied { address },
            Conflict::Joins => JoinError::MemberJoins { address },
        })
    }

    /// Returns the next step.
    pub(super) fn step(&self) -> Step {
        if let Some(address) = &self.foreign {
            return Step::Join(address.clone());
        }
        let are_all_prepared = self.others().all(|other| self.prepared_too.contains(other));
        match (&self.prepared, &self.offered) {
            (Some(members), _) if self.is_created || (are_all_prepared && !self.has_given_up()) => {
                Step::Begin(members.clone())
            }
            (Some(_), _) => Step::Ask,
            (None, Some(members)) => Step::Prepare(members.clone()),
            (None, None) if self.proposed.len() == self.addresses.len() => {
                InitialMembers::new(self.proposed.values().cloned()).map_or(Step::Ask, Step::Prepare)
            }
            (None, None) => Step::Ask,
        }
    }

    /// Notes that the `members` from [`Step::Prepare`] are stored on disk.
    pub(super) fn prepare(&mut self, members: InitialMembers) {
        self.prepared = Some(members);
    }
}

#[cfg(test)]
mod tests;
