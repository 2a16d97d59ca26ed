//! The state machine: the last number issued, each client's latest request, and the members' addresses.

use std::{
    collections::BTreeMap,
    io::{self, Read},
    sync::Arc,
};

use quorate_node::{
    BoxError, StateMachine, UnknownCommand,
    consensus::{Bytes, EntryId, NodeId, WriteSnapshotFn},
};
use quorate_typed::{decode, decode_command, decode_new_command, encode};
use serde::{Deserialize, Serialize};

use crate::{protocol::Member, transport::Network};

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Next { client: u64, sequence: u64 },
    Register(Member),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct State {
    last_number: u64,
    /// Client sessions for deduplication. They never expire here, but would have to with short-lived clients.
    sessions: BTreeMap<u64, Session>,
    members: BTreeMap<NodeId, Member>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Session {
    sequence: u64,
    number: u64,
}

pub(crate) struct Numbers {
    pub(crate) state: State,
    /// Notified of new members. It differs between nodes, so the replicated state must never depend on it.
    pub(crate) network: Arc<Network>,
}

impl StateMachine for Numbers {
    /// `None` for a join, or for a delayed duplicate that arrives after the client's next request.
    type Reply = Option<u64>;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _id: EntryId, command: &Bytes) -> Result<Option<u64>, BoxError> {
        match decode_command(command).map_err(UnknownCommand::new)? {
            Command::Next { client, sequence } => {
                let session = self.state.sessions.entry(client).or_default();
                if sequence > session.sequence {
                    self.state.last_number += 1;
                    *session = Session { sequence, number: self.state.last_number };
                }
                Ok((sequence == session.sequence).then_some(session.number))
            }
            Command::Register(member) => {
                self.network.set_member(&member);
                self.state.members.insert(member.id, member);
                Ok(None)
            }
        }
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        decode_new_command::<Command>(command).map(drop).map_err(UnknownCommand::new)
    }

    fn query(&self, (): ()) -> u64 {
        self.state.last_number
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let state = self.state.clone();
        Box::new(move |output| output.write_all(&encode(&state).map_err(io::Error::other)?))
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        self.state = decode(&bytes)?;
        for member in self.state.members.values() {
            self.network.set_member(member);
        }
        Ok(())
    }
}
