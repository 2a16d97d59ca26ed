//! Changes of the cluster that an [`Admin`] asks for.

use std::sync::Arc;

use super::{Admin, AskedServer, PATIENCE, PAUSE, not_understood, unreachable};
use crate::{
    env::{Instant, random_u64, thread},
    group::GroupId,
    runtime::Outcome,
    server::{
        call::{ToCluster, error_of},
        group_line::{GroupLine, Target},
        instructions::Instruction,
        machine::Replica,
        operation::{Operation, OperationError, refused},
        protocol::{Answer, Request},
    },
    sessions::{Session, SessionOptions},
    typed::CallError,
    util::backoff::Backoff,
};

impl Admin {
    /// Adds the server at `address` to the cluster. The server must be running, and [waiting to be
    /// added](crate::server::ServerBuilder::wait_to_be_added).
    pub fn add(&self, address: impl Into<String>) -> Operation {
        let address = address.into();
        self.operate(move |_| Ok(Instruction::Add(address)))
    }

    /// Removes a server from the cluster. `server` is its address or its id (`n3`). When the operation has finished,
    /// you can switch the server off.
    pub fn remove(&self, server: impl Into<String>) -> Operation {
        let server = server.into();
        self.operate(move |admin| Ok(Instruction::Remove(admin.find(&server)?)))
    }

    /// Adds the server at the address `new`, which must be [waiting to be
    /// added](crate::server::ServerBuilder::wait_to_be_added), and then removes the server `old`, which is given by its address
    /// or its id (`n3`).
    pub fn replace(&self, old: impl Into<String>, new: impl Into<String>) -> Operation {
        let (old, new) = (old.into(), new.into());
        self.operate(move |admin| Ok(Instruction::Replace { old: admin.find(&old)?, new }))
    }

    /// Transfers leadership to another server. `server` is its address or its id (`n3`).
    pub fn transfer(&self, server: impl Into<String>) -> Operation {
        let server = server.into();
        self.operate(move |admin| Ok(Instruction::Transfer(admin.find(&server)?)))
    }

    /// Transfers the leadership of the group with this name to another server.
    pub fn transfer_group(&self, group: impl Into<String>, server: impl Into<String>) -> Operation {
        let (group, server) = (group.into(), server.into());
        self.operate(move |admin| Ok(Instruction::TransferGroup { group, to: admin.find(&server)? }))
    }

    /// Moves a group's replica from the server `old` to the server `new`: see [`Group::replace`](crate::server::Group::replace).
    pub fn replace_replica(
        &self,
        group: impl Into<String>,
        old: impl Into<String>,
        new: impl Into<String>,
    ) -> Operation {
        let (group, old, new) = (group.into(), old.into(), new.into());
        self.operate(move |admin| {
            let (old, new) = (admin.find(&old)?, admin.find(&new)?);
            Ok(Instruction::ReplaceReplica { group, old, new })
        })
    }

    /// Transfers the leadership of groups until all servers lead about the same number: see
    /// [`Server::spread_leaders`](crate::server::Server::spread_leaders).
    pub fn spread_leaders(&self) -> Operation {
        self.operate(|_| Ok(Instruction::SpreadLeaders))
    }

    /// Sets how many keys of `call_once` the cluster remembers at most: see
    /// [`Server::set_key_budget`](crate::Server::set_key_budget). With the name of a `group`, sets the budget of that
    /// group instead.
    ///
    /// # Errors
    /// [`OperationError`] if there is no such group, or if there was no answer. It is safe to call this again.
    pub fn set_key_budget(&self, group: Option<&str>, keys: u64) -> Result<(), OperationError> {
        let group = group.map_or(Ok(GroupId::MAIN), |name| self.find_group(name))?;
        let line = GroupLine::new(Arc::clone(&self.lines), self.line.addresses(), Target::Group(group));
        let route = ToCluster { line: Arc::clone(&line) as _, seen: Arc::default() };
        // The type of the state does not matter, because the command is not passed to it.
        let session = Session::<Replica<()>>::over(Arc::new(route), SessionOptions::default());
        session.set_key_budget(keys, self.timeout).map_err(|error| match error_of(error, Some(&*line)) {
            CallError::Unreachable(trouble) => OperationError::Unreachable(trouble.to_string()),
            CallError::TimedOut => OperationError::GivenUp,
            error => OperationError::Refused(error.to_string()),
        })
    }

    /// Has a server carry out an instruction, and waits for the result on a separate thread.
    fn operate(
        &self,
        instruction: impl FnOnce(&Self) -> Result<Instruction, OperationError> + Send + 'static,
    ) -> Operation {
        let admin = self.clone();
        Operation::begin(move || {
            let number = random_u64();
            admin.follow(&Request::Operate { number, instruction: instruction(&admin)? })
        })
    }

    /// Has one server carry out an operation. Switches to another server only if that one fails, because two servers
    /// that carry out the same operation would hinder each other.
    fn follow(&self, request: &Request) -> Result<(), OperationError> {
        let mut pauses = Backoff::new(PAUSE.0, PAUSE.1, 0);
        let (mut heard, mut was_begun) = (Instant::now(), false);
        loop {
            let servers = match self.reports() {
                Ok(servers) => servers,
                Err(error) if !was_begun || heard.elapsed() > PATIENCE => return Err(error),
                Err(_) => Vec::new(),
            };
            let rank = |server: &&AskedServer| {
                let report = server.report.as_ref().ok();
                report.filter(|report| report.leader.is_some()).map(|report| report.role == "leader")
            };
            let best = servers.iter().filter(|server| rank(server).is_some()).max_by_key(rank);
            while let Some(server) = best
                && let Ok(Outcome::Applied(answer)) =
                    self.lines.to(&server.address).send(request).wait(PATIENCE)
            {
                match answer {
                    Answer::Done => return Ok(()),
                    Answer::UnderWay => (heard, was_begun) = (Instant::now(), true),
                    Answer::Impossible(reason) => return refused(reason),
                    Answer::Unknown => return Err(OperationError::GivenUp),
                    Answer::NotUnderstood => return not_understood(),
                    // Another server may know the leader.
                    _ => break,
                }
                thread::sleep(pauses.next());
            }
            if heard.elapsed() > if was_begun { PATIENCE } else { self.timeout } {
                return Err(unreachable(&servers));
            }
            thread::sleep(pauses.next());
        }
    }

    /// Returns the node id of the server with this address or this id, such as `n3`.
    fn find(&self, server: &str) -> Result<u64, OperationError> {
        if let Some(node) = server.strip_prefix('n').and_then(|id| id.parse().ok()) {
            return Ok(node);
        }
        let servers = self.reports()?;
        let is_meant = |asked: &&AskedServer| {
            asked.address == server || asked.report.as_ref().is_ok_and(|report| report.address == server)
        };
        if let Some(node) = servers.iter().find(is_meant).and_then(|asked| asked.node) {
            return Ok(node);
        }
        let known = servers.iter().filter_map(|asked| Some(format!("n{} at {}", asked.node?, asked.address)));
        let known = known.collect::<Vec<_>>().join(", ");
        refused(format!("no server {server} belongs to the cluster; its servers are {known}"))
    }
}
