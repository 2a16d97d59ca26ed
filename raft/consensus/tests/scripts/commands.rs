//! The script commands.
//!
//! Nothing happens without a command. A node processes each Ready immediately, unless it is `slow`. A message
//! stays in flight until it is delivered or dropped. Only `tick` and `run` advance time. Ordering and seeds
//! are fixed.
//!
//! | Command | Effect |
//! |---|---|
//! | `cluster nodes=3` | creates voters 1 to 3. Also accepts `voters="1 2" learners="3 4" outgoing="1 5"`, `spare="6"` for nodes that are not members yet, and `uninitialized="6"` for spares that do not know the initial members |
//! | … `log.1="1@1 2@1" term.1=2 vote.1=3 commit.1=1` | sets a node's initial disk contents. Without `.1`, applies to all nodes |
//! | … `slow.1=on` | the node writes and applies entries only on command |
//! | … `pre-vote=off check-quorum=off lease-reads=on election=10 heartbeat=1 priority.1=5 forward=off write-stall=50 snapshot-ticks=600` | the configuration of all nodes, or of one node. The limits are `max-message max-entry max-inflight max-inflight-bytes max-uncommitted max-committed memory` |
//! | … `trace=on` | also prints ignored messages |
//! | `campaign 1`, `step-down 1`, `forget-leader 2`, `transfer 1 2` | elections and leadership transfers |
//! | `propose 1 a b`, `read 2`, `lease-read 1`, `expire-lease 1` | client proposals and reads |
//! | `conf-change 1 add-voter="4 5" add-learner=6 remove=1 transition=explicit`, `conf-change 1 leave` | membership changes; `transition` is `auto`, `implicit` or `explicit` |
//! | `tick 1 10`, `tick all` | ticks one node or all nodes, without delivering messages |
//! | `run 20` | ticks all nodes 20 times, delivering all messages after each tick |
//! | `deliver`, `deliver 2 3 from=1 type=Heartbeat count=1` | delivers all or some of the messages currently in flight |
//! | `stabilize`, `stabilize 1 2` | delivers, writes and applies until all nodes, or the given ones, are idle |
//! | `drop …`, `duplicate …` | drops or duplicates messages; takes the same arguments as `deliver` |
//! | `partition "1 2" 3`, `heal` | partitions the network into groups, or heals it. Unlisted nodes form one more group |
//! | `slow 1`, `slow 1 off` | turns a node's `slow` mode on or off |
//! | `ready 1`, `write 1`, `apply 1` | a slow node takes a Ready and sends the messages that need not wait; completes its oldest write; applies the next entries |
//! | `crash 1`, `restart 1`, `restart 1 applied=5`, `wipe 1` | crashes a node, keeping only its completed writes; restarts it with an empty state machine, or with one that has applied 5 entries; also erases its disk |
//! | `compact 1 5 keep=2` | takes a snapshot up to entry 5, and compacts the log, except for the last two entries before it |
//! | `report-unreachable 1 2`, `report-snapshot 1 2 arrived`, `… arriving`, `… lost` | transport reports |
//! | `status 1`, `log 1`, `machine 1`, `digest 1` | prints a node's status, its on-disk log, the commands applied since its last start or snapshot restore, or its state digest; also accepts `all` |
//! | `membership nodes=3`, `change add-voter=4` | computes the result of a membership change, without a cluster |
//! | `committed "1 2 3" outgoing="4" idx="5 6 _ 7"`, `vote "1 2 3" votes="y n _"` | computes which index is committed, and the result of an election |

use goldenscript::{Command, Context, Runner};
use harness::IoMode;
use quorate_consensus::{LogIndex, Membership, NodeId, Proposed, RawNode, SnapshotStatus};

use crate::{Result, arguments::Arguments, arithmetic, bootstrap, show, transcript::Transcript};

/// One script in progress.
#[derive(Default)]
pub(crate) struct Script {
    transcript: Option<Transcript>,
    /// The membership to which the command `change` applies.
    membership: Membership,
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String> {
        let arguments = &mut Arguments(command.consume_args());
        let output = match command.name.as_str() {
            "membership" => {
                self.membership = arguments.membership()?;
                self.membership.to_string()
            }
            "change" => arithmetic::change(&mut self.membership, &arguments.change()?),
            "committed" => arithmetic::committed(arguments)?,
            "vote" => arithmetic::vote(arguments)?,
            "cluster" => self.transcript.insert(bootstrap::cluster(arguments)?).take_output(),
            name => {
                let transcript = self.transcript.as_mut().ok_or("there is no cluster yet")?;
                run_on_cluster(transcript, name, arguments)?;
                transcript.take_output()
            }
        };
        arguments.0.reject_next()?;
        Ok(output)
    }
}

/// Runs a command for time or for the network. Each other command names its nodes first.
fn run_on_cluster(transcript: &mut Transcript, name: &str, arguments: &mut Arguments<'_>) -> Result {
    let all: Vec<_> = transcript.cluster.ids().collect();
    match name {
        "run" => {
            for _ in 0..arguments.require::<u64>("the number of ticks")? {
                transcript.tick(&all);
                transcript.stabilize(&all)?;
            }
        }
        "tick" => {
            let ids = arguments.nodes(all)?;
            (0..arguments.next::<u64>()?.unwrap_or(1)).for_each(|_| transcript.tick(&ids));
        }
        "stabilize" => {
            let named = arguments.rest()?;
            transcript.stabilize(if named.is_empty() { &all } else { &named })?;
        }
        "deliver" | "drop" => {
            for message in transcript.cluster.network.take(arguments.message_filter()?) {
                if name == "deliver" { transcript.deliver(message) } else { transcript.print_lost(&message) }
            }
        }
        "duplicate" => {
            let (network, mut filter) = (&mut transcript.cluster.network, arguments.message_filter()?);
            let copies: Vec<_> =
                network.in_flight.iter().filter(|message| filter(message)).cloned().collect();
            network.send(copies);
        }
        "partition" => transcript.partition(&arguments.rest()?),
        "heal" => transcript.cluster.heal(),
        _ => {
            for id in arguments.nodes(all)? {
                run_on_node(transcript, id, name, arguments)?;
            }
        }
    }
    Ok(())
}

/// Runs a command for the process, the disk or the state machine of a node. Each other command calls its
/// core.
fn run_on_node(transcript: &mut Transcript, id: u64, name: &str, arguments: &mut Arguments<'_>) -> Result {
    let node = transcript.cluster.node(id);
    let require_work = |had_work: bool| had_work.then_some(()).ok_or("there is nothing to do");
    match name {
        "crash" => transcript.crash(id),
        "wipe" => node.wipe(),
        "restart" => {
            transcript.restart(id, arguments.option("applied")?.map(LogIndex));
            transcript.process(id);
        }
        "slow" => {
            node.set_io_mode(arguments.next()?.unwrap_or(IoMode::OnRequest));
            transcript.process(id);
        }
        "ready" => require_work(transcript.take_slow_ready(id))?,
        "write" => require_work(transcript.finish_write(id))?,
        "apply" => require_work(transcript.finish_apply(id))?,
        "compact" => {
            let index = LogIndex(arguments.require("the last entry")?);
            node.compact_to(index, arguments.option("keep")?.unwrap_or(0));
        }
        "status" | "log" | "machine" | "digest" => {
            let line = match name {
                "status" => show::status(&node.status()),
                "log" => format!("has on disk: {}", show::disk(node.disk())?),
                "machine" => format!("has applied: {}", node.machine.commands().join(" ")),
                _ => format!("has digest {:016x} after {}", node.machine.digest(), node.machine.last()),
            };
            transcript.print(id, line);
        }
        _ => {
            call_core(transcript, id, name, arguments)?;
            transcript.process(id);
        }
    }
    Ok(())
}

fn call_core(transcript: &mut Transcript, id: u64, name: &str, arguments: &mut Arguments<'_>) -> Result {
    match name {
        "campaign" => _ = transcript.try_call(id, RawNode::campaign),
        "propose" => {
            for command in arguments.rest::<String>()? {
                match transcript.try_call(id, |raw| raw.propose(command.clone())) {
                    Some(Proposed::Appended(entry)) => {
                        transcript.print(id, format!("appends {entry} {command}"));
                    }
                    Some(Proposed::Forwarded(forward)) => {
                        let forward = transcript.requests.name(id, "forward", forward);
                        transcript.print(id, format!("passes {forward} on: {command}"));
                    }
                    None => {}
                }
                transcript.process(id);
            }
        }
        "conf-change" => {
            let change = arguments.change()?;
            if let Some(entry) = transcript.try_call(id, |raw| raw.propose_conf_change(&change)) {
                transcript.print(id, format!("appends {entry} {}", show::change(&change)));
            }
        }
        "transfer" => {
            let to = arguments.require("the target")?;
            transcript.try_call(id, |raw| raw.transfer_leader(to));
        }
        "read" | "lease-read" => {
            let call = if name == "read" { RawNode::read_index } else { RawNode::read_lease };
            if let Some(read) = transcript.try_call(id, call) {
                let read = transcript.requests.name(id, "read", read);
                transcript.print(id, format!("begins {read}"));
            }
        }
        "expire-lease" => transcript.call(id, RawNode::expire_lease),
        "forget-leader" => transcript.call(id, RawNode::forget_leader),
        "step-down" => transcript.call(id, RawNode::step_down),
        "report-unreachable" => {
            let follower: NodeId = arguments.require("the follower")?;
            transcript.call(id, |raw| raw.report_unreachable(follower));
        }
        "report-snapshot" => {
            let follower = arguments.require("the follower")?;
            let status: SnapshotStatus = arguments.require("the status")?;
            transcript.call(id, |raw| raw.report_snapshot(follower, status));
        }
        _ => return Err(format!("there is no command {name}").into()),
    }
    Ok(())
}
