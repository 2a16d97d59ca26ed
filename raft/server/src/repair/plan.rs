//! Decides on the next step in the repair of one replica. These are pure functions of what all servers have.

use std::collections::BTreeSet;

use super::{Summaries, voters::VoterSet};
use crate::{
    consensus::NodeId,
    group::GroupId,
    log::internals::{LogSummary, describe_entries},
    protocol::ReplicaSummary,
    util::list,
};

/// What to do next. The numbers are indexes of entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Done,
    FetchEntries {
        from: NodeId,
        first: u64,
        last: u64,
    },
    /// Removes the entries up to here, which the replica's own snapshot contains.
    Compact(u64),
    /// Has the running node make a snapshot that contains this entry.
    MakeSnapshot(u64),
    FetchSnapshot {
        from: NodeId,
        least: u64,
    },
    /// Removes the entry with this index and term, and all later ones.
    Discard(u64, u64, DiscardReason),
    /// The text says what is missing.
    Wait(String),
}

/// Why an entry may be discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DiscardReason {
    /// This server has the log of a later leader, without the entry.
    Replaced(NodeId),
    /// A majority of the voters does not have the entry.
    Minority,
    /// It is damaged and unconfirmed on each server that has it. This is no proof: it may have been
    /// committed.
    Unconfirmed,
}

/// Returns a step that needs only one other server, or none. Returns `None` if the replica is not running,
/// and the answers of all voters must decide.
pub(super) fn copy_step(own: &LogSummary, others: &Summaries, is_running: bool) -> Option<Step> {
    if let Some(fetch) = fetch_entries(own, others) {
        return Some(fetch);
    }
    if own.is_snapshot_corrupt {
        return Some(if is_running {
            Step::MakeSnapshot(own.snapshot + 1)
        } else {
            replace_snapshot(own, others)
        });
    }
    let (Some(first), Some(last)) = (own.corrupt.first(), own.corrupt.last()) else {
        return Some(Step::Done);
    };
    if first.first <= own.snapshot {
        return Some(Step::Compact(first.last.min(own.snapshot)));
    }
    if is_running {
        return Some(Step::MakeSnapshot(last.last.min(own.commit).max(first.first)));
    }
    let index = first.first;
    let term = own.term(first.first)?;
    // The last entry of that log is from a later leader, so the log is the beginning of that leader's (§5.3).
    // That leader had every entry which an earlier one commits (§5.4.3), and only earlier ones can count this
    // server's copy.
    let has_replaced = |log: &LogSummary| {
        log.last_term() > own.last_term() && index > log.base && !log.contains(index, term)
    };
    let replaced = others.iter().find(|(_, other)| has_replaced(&other.log) && index > own.commit);
    replaced
        .map(|(server, _)| Step::Discard(index, term, DiscardReason::Replaced(*server)))
        .or_else(|| fetch_state(index, others))
}

/// Returns the server with the newest state, and the last damaged entry that this state contains.
pub(super) fn last_in_other_state(own: &LogSummary, others: &Summaries) -> Option<(NodeId, u64)> {
    let (from, ReplicaSummary { state, .. }) = others.iter().max_by_key(|(_, other)| other.state)?;
    own.corrupt.iter().rfind(|run| run.first <= *state).map(|run| (*from, run.last.min(*state)))
}

/// Returns a step that fetches a state with the entries up to `least`.
fn fetch_state(least: u64, others: &Summaries) -> Option<Step> {
    let from = others.iter().find(|(_, other)| other.state >= least);
    from.map(|(from, _)| Step::FetchSnapshot { from: *from, least })
}

/// Decides on the damaged snapshot of a replica that is not running. Any state helps that reaches the
/// beginning of the log, by itself or with the entries that follow it on its server.
fn replace_snapshot(own: &LogSummary, others: &Summaries) -> Step {
    let reaches_log = |ReplicaSummary { log, state, .. }: &ReplicaSummary| {
        let is_intact = log.corrupt.iter().all(|run| run.last <= *state || run.first > own.base);
        *state >= log.base.max(1)
            && is_intact
            && own.term(own.base).is_some_and(|term| log.contains(own.base, term))
    };
    let older = others.iter().find(|(_, other)| own.corrupt.is_empty() && reaches_log(other));
    if let Some(fetch) = fetch_state(own.base.max(1), others) {
        fetch
    } else if let Some((from, other)) = older {
        Step::FetchSnapshot { from: *from, least: other.state }
    } else {
        let nobody = nobody("its state", others);
        Step::Wait(format!(
            "its snapshot is damaged, and {nobody}. Start the other servers. If they have no copy either, {RECOVER}"
        ))
    }
}

/// Returns a step that fetches the first of the damaged entries that another server has intact.
fn fetch_entries(own: &LogSummary, others: &Summaries) -> Option<Step> {
    let mut corrupt =
        own.corrupt.iter().flat_map(|run| (run.first..=run.last).map(|index| (index, run.last)));
    corrupt.find_map(|(first, last)| {
        let term = own.term(first)?;
        let (from, _) = others.iter().find(|(_, other)| other.log.has_intact(first, term))?;
        Some(Step::FetchEntries { from: *from, first, last })
    })
}

/// Decides on the first damaged entry of a replica that is not running, of which no server that has answered
/// has a copy.
pub(super) fn quorum_step(
    group: GroupId,
    own: &LogSummary,
    others: &Summaries,
    voter_set: &VoterSet,
    is_lost: impl Fn(NodeId) -> bool,
) -> Step {
    let Some((first, term)) = own.corrupt.first().and_then(|first| Some((first, own.term(first.first)?)))
    else {
        return Step::Done;
    };
    let index = first.first;
    let entries = describe_entries(first.first, first.last);
    let wait = |rest: String| {
        Step::Wait(format!(
            "{entries} of term {term} cannot be read, and {}{rest}",
            nobody("it intact", others)
        ))
    };
    let servers = voter_set.nodes.iter().filter(|node| Some(node.0) != own.replica);
    let mut absent: BTreeSet<_> = servers.map(|node| group.server_of(*node)).collect();
    absent.retain(|server| !others.contains_key(server) && !is_lost(*server));
    if !absent.is_empty() {
        return wait(format!(
            ". Start {}, which may have it. If that is impossible, {RECOVER}",
            list(&absent)
        ));
    }
    let knows_commit =
        |log: &LogSummary| log.commit >= index && (index <= log.base || log.contains(index, term));
    if own.commit >= index || others.values().any(|other| knows_commit(&other.log)) {
        return wait(format!(". It is committed: {RECOVER}"));
    }
    // Such a leader may have this server's acknowledgement, and the entry only in its memory so far.
    let may_commit = |other: &ReplicaSummary| other.leads_in.is_some_and(|led| led <= own.last_term());
    if voter_set.nodes.is_empty() || others.values().any(may_commit) {
        return wait(". It waits for the next leader".to_owned());
    }
    // A server that has lost entries, or that has another replica now, does not know what the voter has
    // acknowledged.
    let never_had = |node: NodeId| {
        others.get(&group.server_of(node)).is_some_and(|ReplicaSummary { log, .. }| {
            !log.has_lost_entries
                && log.replica.is_none_or(|replica| replica == node.0)
                && !log.contains(index, term)
        })
    };
    // A holder that has finished its write may have acknowledged the entry, and no power failure explains its
    // damage.
    let is_torn = |log: &LogSummary| {
        log.corrupt.iter().any(|run| run.is_unconfirmed && (run.first..=run.last).contains(&index))
    };
    let mut holders = others.values().map(|other| &other.log).filter(|log| log.contains(index, term));
    if voter_set.voters.is_quorum(never_had) {
        Step::Discard(index, term, DiscardReason::Minority)
    } else if is_torn(own) && holders.all(is_torn) {
        Step::Discard(index, term, DiscardReason::Unconfirmed)
    } else {
        wait(format!(". It may be committed: {RECOVER}"))
    }
}

const RECOVER: &str = "`quorate recover` shows what can be saved, and a backup may have more";

/// Says that the servers which have answered do not have something.
fn nobody(what: &str, others: &Summaries) -> String {
    if others.is_empty() {
        "no other server has answered".to_owned()
    } else {
        format!("none of {} has {what}", list(others.keys()))
    }
}
