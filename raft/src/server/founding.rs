//! The protocol by which servers create a cluster together, without a coordinator.
//!
//! All founders are given the same list of addresses. Each of them has chosen a random number for its directory, its
//! **store**. The founders repeatedly ask each other for their [`Position`], and go through three stages:
//!
//! 1. **Willing.** A founder sends its store and its list to the others. When all others have answered that they are
//!    willing too, and have the same list, it knows all stores. Together they are the [`Founders`].
//! 2. **Bound.** It first stores the founders on disk, and then tells the others that it is bound to them. It never
//!    binds itself to other founders.
//! 3. **Founded.** When all others have answered that they are bound to the same founders, the cluster exists. The
//!    cluster's id is a hash of the founders, and the node id of each server is its position among them.
//!
//! **This cannot create two clusters.** A cluster exists only if all of its stores are bound to it, and each store
//! binds itself only once. So two clusters never have a store in common. A founder whose directory was emptied has a
//! new store. The others are not willing any more, because they are bound, and this founder is told to join.
//!
//! **Founders can crash at any time.** A founder that was bound continues with the same founders after its restart. If
//! the cluster was founded meanwhile, any member tells it so.
//!
//! **If a directory is emptied, the founding may have to be repeated.** Suppose that the others are bound to a store
//! that is lost. There are two cases. If one of them has learned that the lost store was bound too, the cluster exists
//! or will exist soon, and the emptied server must join it. If none of them has learned it, the cluster can never
//! exist, and all founders must start again. They may only be told to start again when it is certain that no cluster
//! exists. So a founder first waits for the answers of all others ([`Founding::stuck_on`]).

use std::collections::{BTreeMap, BTreeSet};

use blake2::{Blake2s256, Digest as _};
use serde::{Deserialize, Serialize};

use super::{codec, error::JoinError};
use crate::consensus::{Membership, NodeId};

/// One of the servers with which a cluster begins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Founder {
    /// The address at which the others reach it.
    pub(crate) address: String,
    /// The random number that was chosen when its directory was first used.
    pub(crate) store: u64,
    /// When the directory was first used, in milliseconds since 1970.
    pub(crate) created_ms: u64,
}

/// All founders of a cluster, sorted by their addresses. The first one is `n1`.
///
/// The first server of a [successor cluster](super::successor) has a greater id, so that it cannot be mistaken for a
/// server of the old cluster. An additional entry at the beginning contains that id in the field `store`. This entry
/// has an empty address, and 0 as its time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Founders(Vec<Founder>);

/// The position of a server in the founding of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Position {
    /// It wants to create a cluster of the servers at these addresses, which include its own.
    Willing { founder: Founder, addresses: BTreeSet<String> },
    /// It has committed itself to found this cluster, and no other.
    Bound(Founders),
    /// This cluster exists, and the server belongs to it.
    Founded(Founders),
    /// It is waiting to join an existing cluster.
    Joining { store: u64 },
}

/// The next step of a founder.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// Ask the others for their positions.
    Ask,
    /// Store these founders on disk, and then call [`Founding::bind`].
    Bind(Founders),
    /// Start as a member of this cluster.
    Begin(Founders),
}

/// The reasons why another founder cannot create the cluster with this server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Obstacle {
    /// One of the two is bound to a store that is lost.
    Emptied,
    /// The other server was configured to join a cluster.
    Joins,
}

/// The founding of a cluster from the perspective of one founder.
pub(crate) struct Founding {
    own: Founder,
    addresses: BTreeSet<String>,
    /// The founders that are willing, including this server, by their addresses.
    willing: BTreeMap<String, Founder>,
    /// The founders to which another server is bound. This server is one of them.
    offered: Option<Founders>,
    bound: Option<Founders>,
    /// The other servers that are bound to the same founders.
    bound_too: BTreeSet<String>,
    /// The servers that cannot found this cluster according to their latest answer, with the reason.
    against: BTreeMap<String, Obstacle>,
    is_founded: bool,
}

impl Founders {
    /// Sorts the founders. Returns `None` if two have the same address, or if there are none.
    pub(crate) fn new(founders: impl IntoIterator<Item = Founder>) -> Option<Self> {
        let mut founders: Vec<_> = founders.into_iter().collect();
        founders.sort_by(|one, other| one.address.cmp(&other.address));
        let are_different = founders.windows(2).all(|pair| pair[0].address != pair[1].address);
        (are_different && !founders.is_empty()).then_some(Self(founders))
    }

    /// Returns the founders of a successor cluster, whose only server has the id `node`.
    pub(crate) fn of_successor(node: NodeId, founder: Founder) -> Self {
        Self(vec![Founder { address: String::new(), store: node.0, created_ms: 0 }, founder])
    }

    /// Returns the id of the cluster.
    pub(crate) fn cluster(&self) -> u64 {
        // Encoding cannot fail, because founders contain only strings and numbers.
        let bytes = codec::encode(self).unwrap_or_default();
        let hash: [u8; 32] = Blake2s256::digest(&bytes).into();
        let first = hash.iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        // 0 means that there is no cluster.
        first.max(1)
    }

    /// Returns the founders with their node ids.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (NodeId, &Founder)> {
        let (first, founders) = match &self.0[..] {
            [Founder { address, store, created_ms: 0 }, founders @ ..] if address.is_empty() => {
                (*store, founders)
            }
            founders => (1, founders),
        };
        (first..).map(NodeId).zip(founders)
    }

    /// Returns the membership with which the cluster begins.
    pub(crate) fn membership(&self) -> Membership {
        Membership::of_voters(self.nodes().map(|(node, _)| node))
    }

    /// Returns the node id of the server with this store.
    pub(crate) fn node_of(&self, store: u64) -> Option<NodeId> {
        self.nodes().find(|(_, founder)| founder.store == store).map(|(node, _)| node)
    }

    fn at(&self, address: &str) -> Option<&Founder> {
        self.0.iter().find(|founder| founder.address == address)
    }
}

impl Founding {
    /// Begins or continues the founding. `addresses` contains the addresses of all founders, including `own`. `bound`
    /// contains the founders to which this server was bound before its restart.
    pub(crate) fn new(
        own: Founder,
        addresses: BTreeSet<String>,
        bound: Option<Founders>,
    ) -> Result<Self, JoinError> {
        let is_same = |founders: &Founders| founders.0.iter().map(|founder| &founder.address).eq(&addresses);
        if let Some(founders) = bound.as_ref().filter(|founders| !is_same(founders)) {
            let before = founders.0.iter().map(|founder| founder.address.clone()).collect();
            return Err(JoinError::OtherListBefore { before });
        }
        let willing = BTreeMap::from([(own.address.clone(), own.clone())]);
        let (bound_too, against) = (BTreeSet::new(), BTreeMap::new());
        Ok(Self { own, addresses, willing, offered: None, bound, bound_too, against, is_founded: false })
    }

    /// Returns the position that this server tells the others.
    pub(crate) fn position(&self) -> Position {
        match &self.bound {
            Some(founders) => Position::Bound(founders.clone()),
            None => Position::Willing { founder: self.own.clone(), addresses: self.addresses.clone() },
        }
    }

    /// Returns the id of the cluster to which this server is bound.
    pub(crate) fn bound_cluster(&self) -> Option<u64> {
        self.bound.as_ref().map(Founders::cluster)
    }

    /// Returns the servers that must be asked, because this server does not know enough about them. If one server
    /// cannot found this cluster, all others are asked repeatedly, because they may already have founded it.
    pub(crate) fn unheard(&self) -> impl Iterator<Item = &String> {
        let is_heard = |address: &&String| match self.bound {
            _ if !self.against.is_empty() => false,
            Some(_) => self.bound_too.contains(*address),
            None => self.willing.contains_key(*address),
        };
        self.addresses.iter().filter(move |address| **address != self.own.address && !is_heard(address))
    }

    /// Processes the answer of the server at `address`, which is one of the founders.
    ///
    /// # Errors
    /// [`JoinError`] if these servers cannot create a cluster together.
    pub(crate) fn hear(&mut self, address: &str, position: Position) -> Result<(), JoinError> {
        match position {
            Position::Willing { founder, addresses } => self.hear_willing(address, founder, addresses),
            Position::Bound(founders) => {
                if self.hear_bound(address, founders).is_err() {
                    self.oppose(address, Obstacle::Emptied);
                }
                Ok(())
            }
            Position::Founded(founders) => {
                self.hear_bound(address, founders)
                    .map_err(|_| JoinError::ClusterExists { address: address.to_owned() })?;
                self.is_founded = true;
                Ok(())
            }
            Position::Joining { .. } => {
                self.oppose(address, Obstacle::Joins);
                Ok(())
            }
        }
    }

    fn hear_willing(
        &mut self,
        address: &str,
        founder: Founder,
        addresses: BTreeSet<String>,
    ) -> Result<(), JoinError> {
        if addresses != self.addresses {
            return Err(JoinError::ListsDiffer { address: address.to_owned(), theirs: addresses });
        }
        if founder.address != address {
            return Err(JoinError::OtherAddress { address: address.to_owned(), own: founder.address });
        }
        let bound_store = self.bound.as_ref().and_then(|founders| founders.at(address));
        if bound_store.is_some_and(|bound| bound.store != founder.store) {
            self.oppose(address, Obstacle::Emptied);
            return Ok(());
        }
        self.against.remove(address);
        self.willing.insert(address.to_owned(), founder);
        Ok(())
    }

    /// Notes that the server at `address` cannot found this cluster. A later answer can change this.
    fn oppose(&mut self, address: &str, obstacle: Obstacle) {
        self.willing.remove(address);
        self.against.insert(address.to_owned(), obstacle);
    }

    /// Processes the answer of a server that is bound to `founders`. Fails if this server is not one of them, or is
    /// bound to others.
    fn hear_bound(&mut self, address: &str, founders: Founders) -> Result<(), NotOurs> {
        let is_free = self.bound.as_ref().or(self.offered.as_ref()).is_none_or(|known| *known == founders);
        if founders.node_of(self.own.store).is_none() || !is_free {
            return Err(NotOurs);
        }
        self.against.remove(address);
        self.bound_too.insert(address.to_owned());
        self.offered = Some(founders);
        Ok(())
    }

    /// Returns the reason why the cluster cannot be founded, as far as this server knows. The reason is certain only
    /// when all others have been answering for a while, and none of them has said that the cluster exists.
    pub(crate) fn stuck_on(&self) -> Option<JoinError> {
        let (address, obstacle) = self.against.first_key_value().filter(|_| !self.is_founded)?;
        let address = address.clone();
        Some(match obstacle {
            Obstacle::Emptied => JoinError::EmptiedWhileFounding { address },
            Obstacle::Joins => JoinError::JoinsInstead { address },
        })
    }

    /// Returns the next step.
    pub(crate) fn step(&self) -> Step {
        let others = self.addresses.iter().filter(|address| **address != self.own.address);
        match (&self.bound, &self.offered) {
            (Some(founders), _)
                if self.is_founded || others.clone().all(|other| self.bound_too.contains(other)) =>
            {
                Step::Begin(founders.clone())
            }
            (Some(_), _) => Step::Ask,
            (None, Some(founders)) => Step::Bind(founders.clone()),
            (None, None) if self.willing.len() == self.addresses.len() => {
                Founders::new(self.willing.values().cloned()).map_or(Step::Ask, Step::Bind)
            }
            (None, None) => Step::Ask,
        }
    }

    /// Notes that the `founders` from [`Step::Bind`] are stored on disk.
    pub(crate) fn bind(&mut self, founders: Founders) {
        self.bound = Some(founders);
    }
}

/// Another server is founding or has created a cluster without this one.
struct NotOurs;

#[cfg(test)]
mod tests;
