//! Operations that a server carries out for operators who use the command `quorate` or [`Admin`](super::Admin).
//!
//! An operation may take minutes, and an answer that took so long would delay all later ones on its connection. So the
//! server answers at once: the first request begins the operation, and each further request gets the answer "in
//! progress" until the operation has ended. If the server fails meanwhile, the caller sends the request to another one,
//! which starts the operation again. This is safe, because steps that are already done have no effect.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    groups::Groups,
    operation::{Operation, OperationError},
    operator::Operator,
    protocol::{Answer, Reason},
};
use crate::env::{Instant, sync::Mutex};

/// The maximum number of such operations that are in progress at the same time. Each of them has a thread.
const UNDER_WAY_MAX: usize = 64;

/// After this time without a request, the server assumes that the caller no longer waits for the operation. A later
/// request starts it again.
const FORGOTTEN: Duration = Duration::from_secs(10);

/// An operation that an operator has requested. Servers are given by their node ids, because another server could get
/// the same address meanwhile.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Instruction {
    /// Adds the server at this address, which must be waiting to be added.
    Add(String),
    Remove(u64),
    /// Adds the server at the address `new`, and then removes `old`.
    Replace {
        old: u64,
        new: String,
    },
    /// Transfers the leadership of the main group to this server.
    Transfer(u64),
    /// Transfers the leadership of the group with this name to this server.
    TransferGroup {
        group: String,
        to: u64,
    },
    /// Moves a replica of the group with this name from one server to another.
    ReplaceReplica {
        group: String,
        old: u64,
        new: u64,
    },
    /// Transfers the leadership of groups until all servers lead about the same number.
    SpreadLeaders,
}

/// The operations in progress. Each caller has chosen a random number for its operation.
#[derive(Default)]
pub(super) struct Instructions(Mutex<BTreeMap<u64, UnderWay>>);

struct UnderWay {
    operation: Operation,
    /// When the caller last sent a request.
    asked: Instant,
}

impl Instructions {
    /// Begins an operation, unless it is in progress. Returns its current state.
    pub(super) fn follow(
        &self,
        number: u64,
        instruction: &Instruction,
        operator: &Arc<Operator>,
        groups: &Arc<Groups>,
    ) -> Answer {
        let mut all = self.0.lock();
        all.retain(|_, under_way| under_way.asked.elapsed() < FORGOTTEN);
        if operator.main.status().core.leader.is_none() {
            // Another server may know a leader. If there is none, the caller must be told.
            return Answer::Refused { reason: Reason::NoLeader, leader: None };
        }
        if all.len() >= UNDER_WAY_MAX && !all.contains_key(&number) {
            return Answer::Refused { reason: Reason::Busy, leader: None };
        }
        let begin = || UnderWay { operation: begin(instruction, operator, groups), asked: Instant::now() };
        let under_way = all.entry(number).or_insert_with(begin);
        under_way.asked = Instant::now();
        let answer = match under_way.operation.wait(Duration::ZERO) {
            Ok(()) => Answer::Done,
            Err(OperationError::UnderWay) => return Answer::UnderWay,
            Err(OperationError::Refused(reason)) => Answer::Impossible(reason),
            Err(OperationError::GivenUp | OperationError::Unreachable(_)) => Answer::Unknown,
        };
        all.remove(&number);
        answer
    }
}

fn begin(instruction: &Instruction, operator: &Arc<Operator>, groups: &Arc<Groups>) -> Operation {
    let groups = Arc::clone(groups);
    match instruction.clone() {
        Instruction::Add(address) => operator.begin(async move |operator| operator.add(&address).await),
        Instruction::Remove(node) => operator.begin(async move |operator| operator.remove(node).await),
        Instruction::Replace { old, new } => operator.begin(async move |operator| {
            operator.add(&new).await?;
            operator.remove(old).await
        }),
        Instruction::Transfer(to) => operator.begin(async move |operator| operator.transfer(to).await),
        Instruction::TransferGroup { group, to } => {
            Operation::begin(move || groups.transfer(groups.existing(&group)?, &named(to)))
        }
        Instruction::ReplaceReplica { group, old, new } => {
            Operation::begin(move || groups.replace(groups.existing(&group)?, &named(old), &named(new)))
        }
        Instruction::SpreadLeaders => Operation::begin(move || groups.spread_leaders()),
    }
}

fn named(node: u64) -> String {
    format!("n{node}")
}
