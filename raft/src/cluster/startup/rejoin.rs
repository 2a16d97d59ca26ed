//! Lets a server whose data cannot be repaired rejoin its cluster as a new member, if it was [configured
//! to](crate::ServerBuilder::rejoin_if_damaged).
//!
//! This is the last resort. Damaged entries and snapshots are [repaired](crate::repair), and the server stays the member
//! that it is. That is not possible if the server cannot tell what it has lost, because its votes or acknowledged entries
//! may be missing. So it joins under a new node id, and gets everything from the others. The order of the steps ensures
//! that no acknowledged entry is lost:
//!
//! 1. The server reads its whole directory. If it can repair all damage, it starts as usual.
//! 2. **The others confirm** that they can continue without this copy. For the main group and for every group with a
//!    voter on this server, this means that a majority of all members is running and has all committed entries,
//!    without counting this server. If two of three servers are damaged, they never confirm this to each other, because
//!    a server that asks does not answer. Until the others have confirmed it, the server does not change its directory.
//! 3. The server writes the decision into the file `rejoining`. If it is interrupted after that, its next start
//!    continues where it has stopped.
//! 4. It moves the damaged files into a folder `damaged-…` of its directory. It does not delete anything.
//! 5. It joins the cluster, and then removes `rejoining`.
//!
//! If the disk damages the data every time, the server would repeat this forever. So it refuses to start if there are
//! already three such folders.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use slog::{info, warn};

use super::Startup;
use crate::{
    cluster::Cluster,
    consensus::{NodeId, StateRole},
    data_dir::{Identity, LOST_AND_FOUND, meta_file, read_identity},
    error::ServerError,
    group::{GroupId, server_of},
    protocol::{GroupRequest, Reason, Request, Response, SpareVote},
    recovery::inspect_in,
    runtime::NodeStatus,
    storage::FileSystem,
};

/// The shortest and the longest pause before the server asks the others again.
const PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

/// The number of times that the data of a server may be damaged before an operator must check its machine.
const DAMAGES_MAX: u32 = 3;

/// The beginning of the names of the folders for damaged files.
const ASIDE: &str = "damaged-";

/// The content of the file `rejoining`: the decision of a member to rejoin its cluster.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Decision {
    /// The number of the folder into which the damaged files are being moved. `None` when all of them were moved.
    aside: Option<u32>,
    /// The addresses of the other servers.
    members: Vec<String>,
    /// `None` if the file `identity` is damaged.
    former: Option<FormerIdentity>,
}

/// Which member a server was before its data were damaged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct FormerIdentity {
    pub(crate) cluster: u64,
    pub(crate) node: u64,
}

/// The servers whose cluster a server must rejoin, and which member of it the server was.
type Contacts = (Vec<String>, Option<FormerIdentity>);

/// A server that may have to rejoin its cluster.
pub(crate) struct Rejoin<'a> {
    pub(crate) files: &'a Arc<dyn FileSystem>,
    /// The server's directory.
    pub(crate) path: &'a Path,
    /// The server's address.
    pub(crate) address: &'a str,
    /// The other servers, as far as the program has given them.
    pub(crate) named: &'a [String],
    pub(crate) startup: &'a Startup,
}

impl Rejoin<'_> {
    /// Moves damaged data away, if the others can continue without them. Returns `None` if the server starts as
    /// usual.
    pub(crate) fn prepare(&self, is_allowed: bool) -> Result<Option<Contacts>, ServerError> {
        let mut decision = match meta_file::read::<Decision>(&**self.files, &self.path.join("rejoining")) {
            // The server does not know any more how far it had come, so it decides again.
            Err(ServerError::Damaged(_)) if is_allowed => None,
            read => read?,
        };
        if decision.is_none() && !is_allowed {
            return Ok(None);
        }
        // If another process is using the directory, opening it later returns the error.
        let Ok(_lock) = self.files.lock(&self.path.join("lock")) else { return Ok(None) };
        if decision.is_none()
            && let Some(damage) = self.damage()?
        {
            decision = Some(self.decide(&damage)?);
        }
        let Some(mut decision) = decision else { return Ok(None) };
        if let Some(number) = decision.aside {
            self.move_aside(number).map_err(|source| self.failed(source))?;
            decision.aside = None;
            self.write_decision(&decision)?;
        }
        Ok(Some((decision.members, decision.former)))
    }

    /// Removes the file `rejoining`, because the server belongs to its cluster again.
    pub(crate) fn finish(&self) -> Result<(), ServerError> {
        let removed = self.files.remove(&self.path.join("rejoining"));
        removed.and_then(|()| self.files.sync_directory(self.path)).map_err(|source| self.failed(source))
    }

    /// Returns damage that the server cannot repair: both halves of a small file, a log that cannot be opened, or a
    /// missing state on disk.
    fn damage(&self) -> Result<Option<String>, ServerError> {
        let Ok(names) = self.files.list(self.path) else { return Ok(None) };
        if let Some(name) = ["skips", "rejoining"]
            .into_iter()
            .find(|name| !meta_file::is_intact(&**self.files, &self.path.join(name)))
        {
            return Ok(Some(format!("{} is damaged", self.path.join(name).display())));
        }
        let has = |name: &str| names.contains(&PathBuf::from(name));
        if !has("log") {
            return Ok(match read_identity(&**self.files, self.path) {
                Ok(Identity::Damaged(damage)) if has("identity") => Some(damage),
                Ok(Identity::Member { log: Some(_), .. }) => {
                    Some("the log of this server is missing".to_owned())
                }
                // Either the server is new, or opening the directory later returns the error.
                _ => None,
            });
        }
        // If the server is not a member, or cannot read its data for another reason than damage, it starts as usual or
        // returns the error later.
        let Ok(report) = inspect_in(Arc::clone(self.files), self.path) else { return Ok(None) };
        let of_group = report.groups().find_map(|(_, held)| held.damage.clone());
        Ok(report.damage().map(str::to_owned).or(of_group))
    }

    /// Waits until the others confirm that they can continue without this copy, and stores the decision.
    fn decide(&self, damage: &str) -> Result<Decision, ServerError> {
        let (known, former) = self.known(damage)?;
        let number = self.next_folder()?;
        if number > DAMAGES_MAX {
            return Err(ServerError::DamagedAgain { path: self.path.to_owned(), damage: damage.to_owned() });
        }
        warn!(
            self.startup.logger,
            "the data of this server are damaged, so it asks the others whether it may rejoin the cluster: {damage}"
        );
        let what = format!(
            "{} to confirm that the other servers have everything and can continue without this server's damaged \
            copy, which is not changed until then",
            known.join(", ")
        );
        let mut wait = self.startup.begin_wait(PAUSE);
        let members = loop {
            let Some(members) = self.ask_for_members(&known) else {
                wait.pause(&what)?;
                continue;
            };
            match self.needed_by(&members, former.map(|former| former.node), damage)?.as_deref() {
                Some([]) => break members,
                Some([name, ..]) if !name.is_empty() => wait.pause(&format!(
                    "{what}. The group {name} has no majority without it: start its other replicas. If it has too few, \
                    remove the group, or recover the cluster"
                ))?,
                _ => wait.pause(&what)?,
            }
        };
        let decision = Decision { aside: Some(number), members, former };
        self.write_decision(&decision)?;
        Ok(decision)
    }

    /// Returns the addresses at which this server may find the others: those in its file `identity`, and those that the
    /// program has given. Also returns the identity in that file.
    fn known(&self, damage: &str) -> Result<Contacts, ServerError> {
        let (mut known, former) = match read_identity(&**self.files, self.path) {
            Ok(Identity::Member { admission, .. }) => {
                let former = FormerIdentity { cluster: admission.cluster(), node: admission.node };
                (admission.addresses.into_values().collect(), Some(former))
            }
            _ => (Vec::new(), None),
        };
        known.extend_from_slice(self.named);
        known.retain(|other| self.is_other(other));
        match known.is_empty() {
            false => Ok((known, former)),
            true if former.is_some() => Err(ServerError::CopyNeeded { damage: damage.to_owned() }),
            true => Err(ServerError::ClusterUnknown { damage: damage.to_owned() }),
        }
    }

    fn is_other(&self, address: &String) -> bool {
        !address.is_empty() && *address != self.address
    }

    /// Returns the current addresses of the other servers, or `None` if none of the known ones answers. Servers may
    /// have joined or moved since this one has stopped.
    fn ask_for_members(&self, known: &[String]) -> Option<Vec<String>> {
        for address in known {
            if let Ok(Response::Routing(mut routing)) =
                self.startup.call(address, &GroupRequest::Routing.to(GroupId::MAIN))
                && routing.is_current
            {
                routing.members.retain(|other| self.is_other(other));
                return Some(routing.members);
            }
        }
        None
    }

    /// Returns the names of the groups whose leaders have not confirmed that they can do without the replica on this server.
    /// The main group is the first one. `None` if it has no leader.
    fn needed_by(
        &self,
        members: &[String],
        former_node: Option<u64>,
        damage: &str,
    ) -> Result<Option<Vec<String>>, ServerError> {
        let (mut spared, mut held, mut refusals) = (BTreeSet::new(), None, 0);
        let request = Request::CanSpare { address: self.address.to_owned(), former_node };
        for address in members {
            match self.startup.call(address, &request) {
                Ok(Response::Spare(vote)) => {
                    spared.extend(vote.spared);
                    held = held.or(vote.held);
                }
                Ok(Response::Failed(_)) => refusals += 1,
                _ => {}
            }
        }
        // A single refusal may come from a server whose table is outdated.
        if refusals == members.len() {
            return Err(ServerError::CopyNeeded { damage: damage.to_owned() });
        }
        let needed = |held: BTreeMap<_, _>| held.into_iter().filter(|(group, _)| !spared.contains(group));
        Ok(held.map(|held| needed(held).map(|(_, name)| name).collect()))
    }

    /// Returns the number of the next folder for damaged files. The first one has the number 1.
    fn next_folder(&self) -> Result<u32, ServerError> {
        let names = self.files.list(self.path).map_err(|source| self.failed(source))?;
        let number = |name: &PathBuf| name.to_str()?.strip_prefix(ASIDE)?.parse::<u32>().ok();
        Ok(names.iter().filter_map(number).max().unwrap_or_default() + 1)
    }

    /// Moves all files into a folder, except for those that are still valid.
    fn move_aside(&self, number: u32) -> io::Result<()> {
        let folder = self.path.join(format!("{ASIDE}{number}"));
        self.files.create_directories(&folder)?;
        for name in self.files.list(self.path)? {
            let stays = match name.to_str() {
                Some("lock" | "rejoining" | LOST_AND_FOUND) => true,
                Some(name) => name.starts_with(ASIDE),
                None => false,
            };
            if !stays {
                self.files.rename(&self.path.join(&name), &folder.join(&name))?;
            }
        }
        self.files.sync_directory(&folder)?;
        self.files.sync_directory(self.path)?;
        info!(
            self.startup.logger,
            # "membership",
            "moved the damaged data into {}, and rejoining the cluster; delete that folder when everything works again",
            folder.display()
        );
        Ok(())
    }

    fn write_decision(&self, decision: &Decision) -> Result<(), ServerError> {
        meta_file::write(&**self.files, &self.path.join("rejoining"), decision)
            .map_err(|source| self.failed(source))
    }

    fn failed(&self, source: io::Error) -> ServerError {
        ServerError::Directory { path: self.path.to_owned(), source }
    }
}

impl Cluster {
    /// Responds to the server at `address`, whose data are damaged.
    pub(crate) async fn vote_to_spare(&self, address: &str, former_node: Option<u64>) -> Response {
        let find = || self.context.metadata.read().members.predecessor(address, former_node);
        let voters: Vec<_> =
            self.context.metadata.read().members.matching(|member| !member.is_learner).collect();
        if self.context.metadata.is_current()
            && voters.len() < 3
            && find().is_some_and(|server| voters.contains(&server))
        {
            return Response::Failed("the other voters are no majority without it".to_owned());
        }
        // A server that is cut off from the others must not confirm anything for them.
        if !self.refresh().await {
            return Response::refused(Reason::NoLeader);
        }
        // If that server is running, the caller has a copy of its directory, or has got its old address.
        let Some(server) = find() else { return Response::Spare(SpareVote::default()) };
        if self.is_running(GroupId::MAIN, server).await {
            return Response::Spare(SpareVote::default());
        }
        let mut statuses = self.named_statuses();
        statuses.push((GroupId::MAIN, self.main.node.status()));
        let (leads, metadata) = (self.main.leads(), self.context.metadata.read());
        let held = metadata.groups.groups().filter(|(_, placement)| placement.may_vote_on(server));
        let held = held.map(|(group, placement)| (group, placement.name.clone()));
        let held = leads.then(|| held.chain([(GroupId::MAIN, String::new())]).collect());
        let spared = statuses.iter().filter(|(_, status)| can_spare(status, server)).map(|(group, _)| *group);
        Response::Spare(SpareVote { spared: spared.collect(), held })
    }
}

/// Returns whether this node leads, and a majority of the members is running and has all committed entries, without
/// counting those on `server`.
fn can_spare(status: &NodeStatus, server: NodeId) -> bool {
    let core = &status.core;
    let has_everything = |node: NodeId| {
        let progress = core.progress.iter().find(|(other, _)| *other == node);
        let is_current = progress.is_some_and(|(_, progress)| progress.matched >= core.hard_state.commit);
        server_of(node) != server
            && (node == core.id || (is_current && !status.silent_members.contains(&node)))
    };
    core.role == StateRole::Leader
        && status.stopped.is_none()
        && core.membership.voters.is_quorum(has_everything)
}

#[cfg(test)]
mod tests;
