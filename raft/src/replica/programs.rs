//! Which commands the programs on the other servers can decode.
//!
//! A replica cannot apply a command that its program cannot decode. Versions prevent that, but only if the user has
//! remembered to raise [`VERSION`](crate::Replicated::VERSION). So the servers also tell each other the [`Schema`]s of
//! their command types, and none of them proposes a command that it knows another replica of the group cannot decode.
//!
//! Two servers exchange their schemas when one of them has started, or has started a group. They repeat this only while
//! their schemas differ. A server that is down counts with the program that it ran last.

use std::{
    any::TypeId,
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::{
    consensus::{Membership, NodeId},
    env::{Instant, sync::Mutex},
    group::{GroupId, server_of},
    health::{Conditions, Kind, raise},
    protocol::CommandTypes,
    runtime::RefusalReason,
    typed::{Schema, State},
};

/// After its start, a server holds commands back for at most this time to hear from all replicas of their group. Later, a
/// majority is enough.
const WAIT_FOR_ALL: Duration = Duration::from_secs(2);

/// The command types of this server and of the others.
pub(crate) struct Programs {
    server: NodeId,
    table: Mutex<Table>,
    /// Whether commands need no check, which is nearly always the case. This spares them the lock.
    are_equal: AtomicBool,
    conditions: Conditions,
}

#[derive(Default)]
struct Table {
    own: CommandTypes,
    /// The position of each type's schema in `own`.
    positions: BTreeMap<TypeId, usize>,
    /// Counts the changes of `own`.
    revision: u64,
    others: BTreeMap<NodeId, Other>,
    /// When this server has begun to ask the others.
    asking_since: Option<Instant>,
    /// Whether all servers were asked once while a majority was running.
    has_asked_all: bool,
}

/// What another server has last said.
struct Other {
    types: CommandTypes,
    differs: bool,
    /// The revision of this server's types that it has confirmed.
    confirmed: Option<u64>,
}

impl Programs {
    pub(crate) fn new(server: NodeId, conditions: Conditions) -> Arc<Self> {
        let (table, are_equal) = (Mutex::default(), AtomicBool::new(false));
        Arc::new(Self { server, table, are_equal, conditions })
    }

    /// Records that the program has started `group` with a state of type `S`.
    pub(super) fn register<S: State>(&self, group: GroupId) {
        self.change(|table| {
            let position = *table.positions.entry(TypeId::of::<S>()).or_insert_with(|| {
                table.own.schemas.push(Schema::of::<S::Command>());
                table.own.schemas.len() - 1
            });
            table.own.insert(group, position);
            table.revision += 1;
            for other in table.others.values_mut() {
                other.differs |=
                    other.types.of(group).is_some_and(|schema| *schema != table.own.schemas[position]);
            }
        });
    }

    /// Forgets a group that was removed.
    pub(crate) fn forget(&self, group: GroupId) {
        self.table.lock().own.remove(group);
    }

    /// Returns the command types of this server, and their revision.
    pub(crate) fn own(&self) -> (CommandTypes, u64) {
        let table = self.table.lock();
        (table.own.clone(), table.revision)
    }

    /// Returns the checksum of a group's command type on this server, as operators see it.
    pub(crate) fn checksum(&self, group: GroupId) -> String {
        self.table.lock().own.of(group).map(|schema| format!("{:08x}", schema.checksum())).unwrap_or_default()
    }

    /// Records the command types of another server. `confirmed` is the revision of this server's types to which it has
    /// responded. Without one, the other server has sent a request, which may be an old one, so it will be asked again.
    pub(crate) fn record(&self, server: NodeId, types: CommandTypes, confirmed: Option<u64>) {
        self.change(|table| {
            let known = table.others.get(&server).filter(|other| other.types == types);
            let confirmed = confirmed.or(known.and_then(|other| other.confirmed));
            table.others.insert(server, Other { differs: table.own.differs_from(&types), types, confirmed });
        });
    }

    /// Returns those of the cluster's `servers` with which an exchange is due, and forgets all that are not among them.
    pub(crate) fn due(&self, mut servers: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        self.change(|table| {
            table.asking_since.get_or_insert_with(Instant::now);
            table.others.retain(|server, _| servers.contains(server));
            let is_settled = |other: &Other| !other.differs && other.confirmed == Some(table.revision);
            servers
                .retain(|server| *server != self.server && !table.others.get(server).is_some_and(is_settled));
        });
        servers
    }

    /// Records that all servers were asked while a majority was running. Commands no longer wait for those that have not
    /// responded, because they may be reachable only for the leader.
    pub(crate) fn mark_all_asked(&self) {
        self.change(|table| table.has_asked_all = true);
    }

    fn change(&self, change: impl FnOnce(&mut Table)) {
        let mut table = self.table.lock();
        change(&mut table);
        let are_equal = table.has_asked_all && table.others.values().all(|other| !other.differs);
        self.are_equal.store(are_equal, Ordering::Relaxed);
    }

    /// Returns whether [`check`](Self::check) accepts every command.
    pub(super) fn are_equal(&self) -> bool {
        self.are_equal.load(Ordering::Relaxed)
    }

    /// Checks that no member of the group is known to be unable to decode the user's `command`.
    pub(super) fn check(
        &self,
        group: GroupId,
        members: &Membership,
        command: &[u8],
    ) -> Result<(), RefusalReason> {
        let table = self.table.lock();
        let is_known = |node| server_of(node) == self.server || table.others.contains_key(&server_of(node));
        let has_waited = table.asking_since.is_some_and(|since| since.elapsed() >= WAIT_FOR_ALL);
        let knows_enough =
            members.voters.is_quorum(is_known) && (has_waited || members.members().all(is_known));
        // This server has just started, and may have a newer program than the others.
        if !table.has_asked_all && !knows_enough {
            return Err(RefusalReason::NoLeader);
        }
        let own = table.own.of(group);
        let unknown = members.members().map(server_of).find_map(|server| {
            let schema = table.others.get(&server)?.types.of(group).filter(|schema| Some(*schema) != own)?;
            Some((server, schema.unknown_part(command)?))
        });
        let Some((server, part)) = unknown else { return Ok(()) };
        raise!(
            self.conditions,
            Kind::CommandUnknown,
            "refused a command, because the program on {server} cannot decode its part {part:?}: update that \
                 server, or remove it if it is lost"
        );
        Err(RefusalReason::VersionPending)
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::{Replicated, logging::discard, typed::encode};

    #[derive(Clone, Serialize, Deserialize)]
    struct Wide;

    impl Replicated for Wide {
        type Command = u16;
        type Reply = ();
        fn apply(&mut self, _command: u16) {}
    }

    #[test]
    fn a_command_waits_for_the_schemas_and_for_every_member_that_cannot_decode_it() {
        let (programs, group) = (Programs::new(NodeId(1), Conditions::new(discard())), GroupId::MAIN);
        programs.register::<Wide>(group);
        let servers = [1, 2, 3].map(NodeId);
        let check =
            |command: u16| programs.check(group, &Membership::of_voters(servers), &encode(&command).unwrap());
        assert_eq!((check(1), programs.are_equal()), (Err(RefusalReason::NoLeader), false));

        let (wide, revision) = programs.own();
        programs.record(NodeId(2), wide.clone(), Some(revision));
        assert_eq!(
            (check(300), programs.due(servers.into())),
            (Err(RefusalReason::NoLeader), [NodeId(3)].into())
        );

        let mut narrow = wide.clone();
        narrow.schemas[0] = Schema::of::<u8>();
        programs.record(NodeId(3), narrow, Some(revision));
        programs.mark_all_asked();
        assert_eq!((check(1), check(300)), (Ok(()), Err(RefusalReason::VersionPending)));
        assert_eq!((programs.are_equal(), programs.due(servers.into())), (false, [NodeId(3)].into()));

        programs.record(NodeId(3), wide, Some(revision));
        assert_eq!((programs.are_equal(), programs.due(servers.into())), (true, [].into()));
    }
}
