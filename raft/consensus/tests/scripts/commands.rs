//! The commands of the language.
//!
//! Nothing happens without a command. A node executes each Ready at once, unless it is `slow`. A message stays in the
//! network until it is delivered or dropped. Time passes only with `tick` and `run`. All orders and seeds are fixed.
//!
//! | command | what |
//! |---|---|
//! | `cluster nodes=3` | nodes 1 to 3, all voters. Also `voters="1 2" learners="3 4" outgoing="1 5"`; `spare="6"` for nodes that are no members yet, `uninitialized="6"` for those of them that do not even know the initial members |
//! | … `log.1="1@1 2@1" term.1=2 vote.1=3 commit.1=1 snapshot.1=5@1` | the contents of a node's disk at the start. Without `.1`, they are the same for all nodes |
//! | … `slow.1=on` | the node writes and applies entries only on command |
//! | … `pre-vote=off check-quorum=off lease-reads=on election=10 heartbeat=1 priority.1=5 forward=off write-stall=50 snapshot-ticks=600` | the configuration of all nodes, or of one node. The limits are `max-message max-entry max-inflight max-inflight-bytes max-uncommitted max-committed memory` |
//! | … `trace=on` | also prints ignored messages |
//! | `campaign 1`, `step-down 1`, `forget-leader 2`, `transfer 1 2` | elections and transfers of leadership |
//! | `propose 1 a b`, `read 2`, `lease-read 1`, `expire-lease 1` | proposals and reads of clients |
//! | `conf-change 1 add-voter="4 5" add-learner=6 remove=1 transition=explicit`, `conf-change 1 leave` | changes of the membership; `transition` is `auto`, `implicit` or `explicit` |
//! | `tick 1 10`, `tick all` | lets time pass on one node, or on all. Messages are not delivered |
//! | `run 20` | lets 20 ticks pass on all nodes, and delivers all messages in between |
//! | `deliver`, `deliver 2 3 from=1 type=Heartbeat count=1` | delivers the messages that are in the network now, or some of them |
//! | `stabilize`, `stabilize 1 2` | delivers, writes and applies until nothing happens any more, on all nodes or between these |
//! | `drop …`, `duplicate …` | loses or duplicates messages; the arguments are those of `deliver` |
//! | `partition "1 2" 3`, `heal` | cuts the network between the groups, or repairs it. All nodes that are not named form another group |
//! | `network` | prints the messages in the network |
//! | `slow 1`, `slow 1 off` | changes from now on whether the node is `slow` |
//! | `ready 1`, `write 1`, `apply 1` | a slow node takes a Ready and sends the messages that need not wait; completes its oldest write; applies the next entries |
//! | `crash 1`, `restart 1`, `restart 1 applied=5`, `wipe 1` | the node crashes and keeps only its disk; starts again with an empty state machine, or with one that has applied 5 entries; loses its disk too |
//! | `compact 1 5 keep=2` | takes a snapshot up to entry 5, and compacts the log, except for the last two entries before it |
//! | `report-unreachable 1 2`, `report-snapshot 1 2 arrived`, `… arriving`, `… lost` | reports of the transport |
//! | `status 1`, `log 1`, `machine 1` | prints the status of a node, the log on its disk, or its state machine; also for `all` |
//! | `membership nodes=3`, `change add-voter=4` | computes without nodes how a change affects a membership |
//! | `committed "1 2 3" outgoing="4" idx="5 6 _ 7"`, `vote "1 2 3" votes="y n _"` | computes which index is committed, and the result of an election |

use std::error::Error;

use goldenscript::{Command, Runner};
use quorate_consensus::{NodeId, Proposed, RawNode, SnapshotStatus};

use crate::{
    arguments::{Arguments, Parse, Refusal},
    arithmetic::Arithmetic,
    cluster::Cluster,
    membership,
    network::Selection,
    show,
};

/// One script in progress.
#[derive(Default)]
pub(crate) struct Script {
    cluster: Cluster,
    arithmetic: Arithmetic,
}

impl Runner for Script {
    fn run(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
        let mut arguments = Arguments::of(command);
        let known = self.run_arithmetic(&command.name, &mut arguments)?
            || self.run_time_and_network(&command.name, &mut arguments)?
            || self.run_machine(&command.name, &mut arguments)?
            || self.run_node(&command.name, &mut arguments)?;
        if !known {
            return Err(format!("there is no command {}", command.name).into());
        }
        arguments.finish()?;
        Ok(self.cluster.journal.take())
    }
}

impl Script {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Memberships and majorities, without any node.
    fn run_arithmetic(&mut self, name: &str, arguments: &mut Arguments<'_>) -> Result<bool, Refusal> {
        let line = match name {
            "membership" => self.arithmetic.start_from(arguments)?,
            "change" => self.arithmetic.change(arguments)?,
            "committed" => Arithmetic::committed(arguments)?,
            "vote" => Arithmetic::vote(arguments)?,
            _ => return Ok(false),
        };
        self.cluster.journal.write(line);
        Ok(true)
    }

    /// What happens between nodes.
    fn run_time_and_network(&mut self, name: &str, arguments: &mut Arguments<'_>) -> Result<bool, Refusal> {
        let cluster = &mut self.cluster;
        match name {
            "cluster" => cluster.found(arguments)?,
            "tick" | "run" => {
                let first = arguments.next().ok_or("say who, and how often")?;
                let (nodes, times) = if name == "run" {
                    (cluster.nodes("all")?, u64::parse(first)?)
                } else {
                    (cluster.nodes(first)?, arguments.next().map_or(Ok(1), u64::parse)?)
                };
                for _ in 0..times {
                    cluster.tick(&nodes)?;
                    if name == "run" {
                        cluster.stabilize(&nodes)?;
                    }
                }
            }
            "deliver" => cluster.deliver(&Selection::of(arguments)?)?,
            "drop" => cluster.drop(&Selection::of(arguments)?),
            "duplicate" => cluster.network.duplicate(&Selection::of(arguments)?),
            "stabilize" => {
                let named = arguments.rest::<NodeId>()?;
                let nodes = if named.is_empty() { cluster.nodes("all")? } else { named };
                cluster.stabilize(&nodes)?;
            }
            "partition" => cluster.network.partition(arguments.rest()?),
            "heal" => cluster.network.partition(Vec::new()),
            "network" => cluster.network.show(),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// What happens to one machine, its disk and its state machine.
    fn run_machine(&mut self, name: &str, arguments: &mut Arguments<'_>) -> Result<bool, Refusal> {
        let cluster = &mut self.cluster;
        if !matches!(
            name,
            "crash"
                | "wipe"
                | "restart"
                | "slow"
                | "ready"
                | "write"
                | "apply"
                | "compact"
                | "status"
                | "log"
                | "machine"
        ) {
            return Ok(false);
        }
        for id in cluster.nodes(arguments.next().ok_or("say which node")?)? {
            match name {
                "crash" => cluster.server(id)?.crash(),
                "wipe" => cluster.server(id)?.wipe(),
                "restart" => cluster.restart(id, arguments.option("applied")?)?,
                "slow" => {
                    let is_slow = arguments.next().map_or(Ok(true), bool::parse)?;
                    cluster.server(id)?.is_slow = is_slow;
                    cluster.settle(id)?;
                }
                "ready" => say_if_idle(cluster.take_ready(id)?)?,
                "write" => say_if_idle(cluster.write(id)?)?,
                "apply" => say_if_idle(cluster.server(id)?.finish_apply()?)?,
                "compact" => {
                    let index = arguments.require("up to which entry")?;
                    cluster.server(id)?.compact(index, arguments.option("keep")?.unwrap_or(0))?;
                }
                other => {
                    let server = cluster.server(id)?;
                    let line = match other {
                        "status" => show::status(&server.raw()?.status()),
                        "log" => format!("has on disk: {}", show::disk(server)?),
                        _ => format!("has applied: {}", server.commands().join(" ")),
                    };
                    server.tell(line);
                }
            }
        }
        Ok(true)
    }

    /// What a node is asked for.
    fn run_node(&mut self, name: &str, arguments: &mut Arguments<'_>) -> Result<bool, Refusal> {
        let Some(word) = arguments.next() else { return Ok(false) };
        let id = NodeId::parse(word)?;
        let cluster = &mut self.cluster;
        match name {
            "campaign" => cluster.ask(id, RawNode::campaign, |_, ()| None)?,
            "propose" => {
                for command in arguments.rest::<String>()? {
                    let propose = |raw: &mut RawNode| raw.propose(command.clone());
                    cluster.ask(id, propose, |server, proposed| {
                        Some(match proposed {
                            Proposed::Appended(id) => format!("appends {id} {command}"),
                            Proposed::Forwarded(id) => {
                                format!("passes {} on: {command}", server.ticket("forward", &id))
                            }
                        })
                    })?;
                }
            }
            "conf-change" => {
                let change = membership::parse_change(arguments)?;
                let shown = membership::show_change(&change);
                let propose = |raw: &mut RawNode| raw.propose_conf_change(&change);
                cluster.ask(id, propose, |_, entry| Some(format!("appends {entry} {shown}")))?;
            }
            "transfer" => {
                let to = arguments.require("to whom")?;
                cluster.ask(id, |raw| raw.transfer_leader(to), |_, ()| None)?;
            }
            "read" => cluster.ask(id, RawNode::read_index, |server, read| {
                Some(format!("begins {}", server.ticket("read", &read)))
            })?,
            "lease-read" => cluster.ask(id, RawNode::read_lease, |server, read| {
                Some(format!("begins {}", server.ticket("read", &read)))
            })?,
            "expire-lease" => cluster.call(id, RawNode::expire_lease)?,
            "forget-leader" => cluster.call(id, RawNode::forget_leader)?,
            "step-down" => cluster.call(id, RawNode::step_down)?,
            "report-unreachable" => {
                let node = arguments.require("who")?;
                cluster.call(id, |raw| raw.report_unreachable(node))?;
            }
            "report-snapshot" => {
                let node = arguments.require("who")?;
                let status = match arguments.require::<String>("arriving, arrived or lost")?.as_str() {
                    "arriving" => SnapshotStatus::InProgress,
                    "arrived" => SnapshotStatus::Finish,
                    _ => SnapshotStatus::Failure,
                };
                cluster.call(id, |raw| raw.report_snapshot(node, status))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn say_if_idle(happened: bool) -> Result<(), Refusal> {
    if happened { Ok(()) } else { Err("there is nothing to do".into()) }
}
