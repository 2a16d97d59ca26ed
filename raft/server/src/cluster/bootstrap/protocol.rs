//! The bootstrap protocol, which creates a cluster without a coordinator.
//!
//! All servers are configured with the same address list. Each picks a random **directory ID** for its data
//! directory. The servers poll each other's [`BootstrapState`] and go through three stages, as in two-phase
//! commit:
//!
//! 1. **Proposed.** A server sends its directory ID and address list to the others. Once all of them have
//!    proposed the same list, it knows every directory ID. Together, these form the [`InitialMembers`].
//! 2. **Prepared.** The server persists this member set and then tells the others that it is prepared for it.
//!    It never prepares for a different set.
//! 3. **Created.** Once all other servers report that they are prepared for the same members, the cluster
//!    exists. The cluster ID is a hash of the initial members, and each server's node ID is its position
//!    among them.
//!
//! **The protocol cannot create two clusters.** A cluster exists only if all of its directories are prepared
//! for it, and each directory is prepared only once, so two clusters never share a directory. A server whose
//! directory was wiped has a new directory ID. The other servers are already prepared, so they no longer
//! propose, and they tell the wiped server to join instead.
//!
//! **All members start from the same state.** A server accepts a proposal only if its initial state equals the
//! server's own ([`Bootstrap::state_to_compare`]), and persists its own state when it prepares. Equal states can
//! have different encodings, so all members adopt the one that the first member has persisted.
//!
//! **Servers can crash at any time.** A prepared server resumes with the same members after a restart. If the
//! cluster was created in the meantime, it learns this from any member.
//!
//! **If a directory is wiped, the bootstrap may have to start over.** Suppose that a member loses its
//! directory after the others have prepared. If any of them learned that this member was prepared too, the
//! cluster exists or soon will, and the wiped server must join it. Otherwise, the cluster can never exist and
//! all servers must start over. This may be reported only once it is certain that no cluster exists. A server
//! therefore **gives up** when it finds such a conflict with a peer, unless it knows that the peer was
//! prepared. From then on, it will not create the cluster, and tells the others so. The bootstrap fails once
//! all servers have given up ([`Bootstrap::failure`]). No timeout is involved, so the failure is detected
//! even if servers restart frequently.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    error::JoinError,
    metadata::{InitialMember, InitialMembers},
    protocol::BootstrapState,
    state::InitialState,
    util::list,
};

/// A peer's configuration does not match this server's address list.
#[derive(Debug, thiserror::Error)]
pub(super) enum ListMismatch {
    #[error(
        "{} has a different server list ({}); start all servers with the same list",
        .0, list(.1)
    )]
    OtherList(String, BTreeSet<String>),
    #[error("the server at {0} advertises the address {1}; use the same address in the server list")]
    OtherAddress(String, String),
}

/// A server's next bootstrap step.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Ask the others for their states.
    Ask,
    /// Join the cluster at this address, which was created without this server.
    Join(String),
    /// Persist these members, then call [`Bootstrap::prepare`].
    Prepare(InitialMembers),
    /// Start as a member of this cluster.
    Begin(InitialMembers),
}

/// Why a peer cannot bootstrap the cluster with this server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Conflict {
    /// One of the two servers is prepared for a set that includes a member whose directory was wiped.
    Emptied,
    /// The other server was configured to join a cluster.
    Joins,
}

/// One server's view of the cluster bootstrap.
pub(super) struct Bootstrap {
    own: InitialMember,
    /// This server's initial state, until it learns the one that the first member has persisted.
    initial_state: InitialState,
    addresses: BTreeSet<String>,
    /// Servers that have proposed this cluster, including this one, keyed by address.
    proposed: BTreeMap<String, InitialMember>,
    /// A member set that includes this server and for which a peer is prepared.
    offered: Option<InitialMembers>,
    prepared: Option<InitialMembers>,
    /// The other servers that are prepared for the same members.
    prepared_too: BTreeSet<String>,
    /// Servers that cannot create this cluster, according to their latest response.
    conflicting: BTreeSet<String>,
    /// The peer that caused this server to give up, and why.
    given_up_on: Option<(String, Conflict)>,
    /// Peers that have given up or are joining, according to their latest response.
    given_up_too: BTreeSet<String>,
    is_created: bool,
    /// A peer whose cluster does not include this server.
    foreign: Option<String>,
}

impl Bootstrap {
    /// Starts or resumes the bootstrap. `addresses` lists all servers, including `own`. `prepared` is the
    /// member set that this server prepared for before a restart, in which case `initial_state` must be the one
    /// that it persisted.
    pub(super) fn new(
        own: InitialMember,
        addresses: BTreeSet<String>,
        initial_state: InitialState,
        prepared: Option<InitialMembers>,
    ) -> Result<Self, JoinError> {
        let is_same = |members: &InitialMembers| members.addresses().eq(&addresses);
        if let Some(members) = prepared.as_ref().filter(|members| !is_same(members)) {
            return Err(JoinError::ListChanged { earlier: members.addresses().cloned().collect() });
        }
        let proposed = BTreeMap::from([(own.address.clone(), own.clone())]);
        Ok(Self {
            own,
            initial_state,
            addresses,
            proposed,
            offered: None,
            prepared,
            prepared_too: BTreeSet::new(),
            conflicting: BTreeSet::new(),
            given_up_on: None,
            given_up_too: BTreeSet::new(),
            is_created: false,
            foreign: None,
        })
    }

    /// Returns the initial state to persist with [`Step::Prepare`], and to start from with [`Step::Begin`].
    pub(super) const fn initial_state(&self) -> &InitialState {
        &self.initial_state
    }

    /// Returns a peer's initial state, if that peer may create the cluster with this server. The caller must not
    /// [`receive`](Self::receive) the peer's `state` unless the initial state equals this server's.
    pub(super) fn state_to_compare<'a>(&self, state: &'a BootstrapState) -> Option<&'a InitialState> {
        let is_prepared_without = |member: &InitialMember| {
            self.prepared.as_ref().is_some_and(|members| members.node_of(member.dir_id).is_none())
        };
        match state {
            BootstrapState::Proposed { member, addresses, initial_state, .. }
                if *addresses == self.addresses && !is_prepared_without(member) =>
            {
                Some(initial_state)
            }
            BootstrapState::Prepared { members, initial_state, .. }
                if members.node_of(self.own.dir_id).is_some() =>
            {
                Some(initial_state)
            }
            BootstrapState::Proposed { .. }
            | BootstrapState::Prepared { .. }
            | BootstrapState::Created(..)
            | BootstrapState::Joining => None,
        }
    }

    /// Returns the state to report to peers.
    pub(super) fn state(&self) -> BootstrapState {
        let has_given_up = self.has_given_up();
        let initial_state = self.initial_state.clone();
        match &self.prepared {
            Some(members) => {
                BootstrapState::Prepared { members: members.clone(), initial_state, has_given_up }
            }
            None => BootstrapState::Proposed {
                member: self.own.clone(),
                addresses: self.addresses.clone(),
                initial_state,
                has_given_up,
            },
        }
    }

    pub(super) const fn has_given_up(&self) -> bool {
        self.given_up_on.is_some()
    }

    /// Returns the ID of the cluster for which this server is prepared.
    pub(super) fn prepared_cluster(&self) -> Option<u64> {
        self.prepared.as_ref().map(InitialMembers::cluster)
    }

    /// Returns the peers that still have to be polled. After a conflict, all peers keep being polled, because
    /// they may already have created the cluster.
    pub(super) fn pending(&self) -> impl Iterator<Item = &String> {
        let is_known = |address: &&String| match self.prepared {
            _ if !self.conflicting.is_empty() || self.has_given_up() => false,
            Some(_) => self.prepared_too.contains(*address),
            None => self.proposed.contains_key(*address),
        };
        self.others().filter(move |address| !is_known(address))
    }

    /// Handles a response from the initial member at `address`.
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
            BootstrapState::Prepared { members, initial_state, .. } => {
                let is_first = members.addresses().next().is_some_and(|first| first == address);
                if !self.on_prepared(address, members) {
                    self.record_conflict(address, Conflict::Emptied);
                } else if is_first {
                    self.initial_state = initial_state;
                }
                Ok(())
            }
            BootstrapState::Created(members, initial_state) => {
                let is_ours = self.on_prepared(address, members);
                if is_ours && let Some(initial_state) = initial_state {
                    self.initial_state = initial_state;
                }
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

    /// Records that the server at `address` cannot create this cluster. A later response can clear the
    /// conflict.
    fn record_conflict(&mut self, address: &str, conflict: Conflict) {
        self.proposed.remove(address);
        self.conflicting.insert(address.to_owned());
        if !self.prepared_too.contains(address) {
            self.given_up_on.get_or_insert_with(|| (address.to_owned(), conflict));
        }
    }

    /// Handles a response from a peer that is prepared for `members`. Returns `false` if this server is not
    /// among them or is prepared for a different set.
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

    /// Returns why the cluster cannot be created, once all servers have given up.
    pub(super) fn failure(&self) -> Option<JoinError> {
        let is_certain = !self.is_created
            && self.foreign.is_none()
            && self.others().all(|other| self.given_up_too.contains(other));
        if !is_certain {
            return None;
        }
        let (address, conflict) = self.given_up_on.clone()?;
        Some(match conflict {
            Conflict::Emptied => JoinError::MemberDataLost { address },
            Conflict::Joins => JoinError::InitialMemberJoining { address },
        })
    }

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

    /// Records that the `members` from [`Step::Prepare`] have been persisted.
    pub(super) fn prepare(&mut self, members: InitialMembers) {
        self.prepared = Some(members);
    }
}

#[cfg(test)]
mod tests;
