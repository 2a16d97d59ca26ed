//! Plans the next step in repairing a replica, as a pure function of all servers' log summaries.
//!
//! # Replacing
//!
//! A corrupt entry can be replaced with an entry of the same index and term from any server. By Log Matching it is the
//! same entry, whether or not it is committed. It can also be replaced with a snapshot that covers its index, which
//! contains only committed entries and is installed as if it came from a leader (§7).
//!
//! A corrupt snapshot can be replaced with any state that extends at least to the start of the log, or with an older
//! state plus the entries in between.
//!
//! # Discarding
//!
//! A replica discards entries only while it is not running, and never one that any server knows to be committed.
//!
//! Let *e* be the first corrupt entry, and *T* the term of the last entry in the local log. Discarding *e* also
//! discards all later entries. This is safe if *e* is uncommitted and no leader can commit it using an acknowledgment
//! that this server has already sent. A leader counts replicas only for entries from its own term (§5.4.2), so only
//! leaders of terms up to *T* can use such an acknowledgment. There are two proofs:
//!
//! 1. **A later leader lacks the entry.** Another server's log ends with an entry from a term above *T* and does not
//!    contain *e*. That log is a prefix of the log of that term's leader, so the leader did not have *e*. Yet it had
//!    every entry that a leader of an earlier term can ever commit (Leader Completeness, §5.4.3).
//! 2. **A majority lacks the entry.** Every voter has responded, none is the leader of a term up to *T*, and a majority
//!    lacks *e*. A corrupt copy still counts as a copy. This must hold in two consecutive rounds. The first round shows
//!    that this server's acknowledgments can no longer be used, because a leader forgets them when it steps down. If
//!    *e* was committed before then, a majority has held it ever since, which the second round would reveal.
//!
//! The voters are those that result from the entries before *e* (`voters.rs`). A server that has lost entries never
//! counts as lacking *e*, because it may have acknowledged it. Neither does a server that lost its data and was
//! replaced. Repair does not wait for a replaced server, which can never respond or lead again. Nor does it wait for a
//! leader that has committed its own removal, because that leader steps down as soon as it applies the removal.
//!
//! `docs/design.md` explains the one case in which an entry is discarded without a proof.

use std::collections::{BTreeMap, BTreeSet};

use super::voters::VoterSet;
use crate::{
    consensus::NodeId,
    group::GroupId,
    log::internals::{LogSummary, describe_entries},
    protocol::ReplicaSummary,
    state::RECOVER_AGAIN,
    util::list,
};

/// Summaries of one group's remote replicas, keyed by server.
pub(crate) type Summaries = BTreeMap<NodeId, ReplicaSummary>;

/// The next repair step. The numbers are log indexes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Done,
    FetchEntries {
        from: NodeId,
        first: u64,
        last: u64,
    },
    /// Compacts the log up to this index, which the replica's own snapshot covers.
    Compact(u64),
    /// Asks the running node to take a snapshot that covers this entry.
    MakeSnapshot(u64),
    FetchSnapshot {
        from: NodeId,
        min_index: u64,
    },
    /// Removes the entry with this index and term, and all later ones.
    Discard(u64, u64, DiscardReason),
    /// The repair is blocked. The string describes what is missing.
    Wait(String),
}

/// Why an entry may be discarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DiscardReason {
    /// The given server has a later leader's log, which lacks the entry.
    Overwritten(NodeId),
    /// A majority of the voters does not have the entry.
    Minority,
    /// The entry is corrupt and unconfirmed on every server that has it. This is not proof: it may have been
    /// committed.
    Unconfirmed,
}

/// Returns a step that needs at most one peer. Returns `None` if the replica is not running and the decision
/// requires responses from all voters.
pub(super) fn step_without_quorum(own: &LogSummary, others: &Summaries, is_running: bool) -> Option<Step> {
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
    // The entry can be discarded if a later leader's log lacks it. A peer whose last entry comes from a later
    // leader has a prefix of that leader's log (§5.3). That leader had every entry committed by an earlier
    // leader (§5.4.3), and only earlier leaders can count this server's copy toward a commit.
    let has_replaced = |log: &LogSummary| {
        log.last_term() > own.last_term() && index > log.base && !log.contains(index, term)
    };
    let replaced = others.iter().find(|(_, other)| has_replaced(&other.log) && index > own.commit);
    replaced
        .map(|(server, _)| Step::Discard(index, term, DiscardReason::Overwritten(*server)))
        .or_else(|| fetch_state(index, others))
}

/// Returns the peer with the newest state, and the last corrupt entry that this state covers.
pub(super) fn last_in_other_state(own: &LogSummary, others: &Summaries) -> Option<(NodeId, u64)> {
    let (from, ReplicaSummary { state, .. }) = others.iter().max_by_key(|(_, other)| other.state)?;
    own.corrupt.iter().rfind(|range| range.first <= *state).map(|range| (*from, range.last.min(*state)))
}

/// Returns a step that fetches a snapshot covering the log up to `min_index`.
fn fetch_state(min_index: u64, others: &Summaries) -> Option<Step> {
    let from = others.iter().find(|(_, other)| other.state >= min_index);
    from.map(|(from, _)| Step::FetchSnapshot { from: *from, min_index })
}

/// Plans the replacement of a stopped replica's corrupt snapshot. A peer's state is usable if it covers the
/// log up to the start of the local log, either alone or together with that peer's subsequent entries.
fn replace_snapshot(own: &LogSummary, others: &Summaries) -> Step {
    let reaches_log = |ReplicaSummary { log, state, .. }: &ReplicaSummary| {
        let is_intact = log.corrupt.iter().all(|range| range.last <= *state || range.first > own.base);
        *state >= log.base.max(1)
            && is_intact
            && own.term(own.base).is_some_and(|term| log.contains(own.base, term))
    };
    let older = others.iter().find(|(_, other)| own.corrupt.is_empty() && reaches_log(other));
    if let Some(fetch) = fetch_state(own.base.max(1), others) {
        fetch
    } else if let Some((from, other)) = older {
        Step::FetchSnapshot { from: *from, min_index: other.state }
    } else {
        let nobody = nobody("a usable copy", others);
        Step::Wait(format!(
            "its snapshot is corrupt, and {nobody}; start the other servers (if they have no copy either, \
             {RECOVER})"
        ))
    }
}

/// Returns a step that fetches the first corrupt entries for which a peer has an intact copy.
fn fetch_entries(own: &LogSummary, others: &Summaries) -> Option<Step> {
    let mut corrupt =
        own.corrupt.iter().flat_map(|range| (range.first..=range.last).map(|index| (index, range.last)));
    corrupt.find_map(|(first, last)| {
        let term = own.term(first)?;
        let (from, _) = others.iter().find(|(_, other)| other.log.has_intact(first, term))?;
        Some(Step::FetchEntries { from: *from, first, last })
    })
}

/// Decides what to do with a stopped replica's first corrupt entry when no responding server has a copy.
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
            nobody("an intact copy", others)
        ))
    };
    let servers = voter_set.nodes.iter().filter(|node| Some(node.0) != own.replica);
    let mut absent: BTreeSet<_> = servers.map(|node| group.server_of(*node)).collect();
    absent.retain(|server| !others.contains_key(server) && !is_lost(*server));
    if !absent.is_empty() {
        return wait(format!(
            "; start {}, which may have it (if that is impossible, {RECOVER})",
            list(&absent)
        ));
    }
    let knows_commit =
        |log: &LogSummary| log.commit >= index && (index <= log.base || log.contains(index, term));
    if own.commit >= index || others.values().any(|other| knows_commit(&other.log)) {
        return wait(format!("; it is committed, so {RECOVER}"));
    }
    // A leader of this or an earlier term may still commit the entry. It may hold this server's
    // acknowledgment while its own copy of the entry is still only in memory.
    let may_commit = |other: &ReplicaSummary| other.leads_in.is_some_and(|led| led <= own.last_term());
    if voter_set.nodes.is_empty() || others.values().any(may_commit) {
        return wait("; waiting for the next leader".to_owned());
    }
    // A server that lost entries, or that now hosts a different replica, does not know what the voter
    // acknowledged, so it cannot prove that the voter never had the entry.
    let never_had = |node: NodeId| {
        others.get(&group.server_of(node)).is_some_and(|ReplicaSummary { log, .. }| {
            !log.has_lost_entries
                && log.replica.is_none_or(|replica| replica == node.0)
                && !log.contains(index, term)
        })
    };
    // Only an unconfirmed write can have been torn by a power failure. A server that completed its write may
    // have acknowledged the entry.
    let is_torn = |log: &LogSummary| {
        log.corrupt.iter().any(|range| range.is_unconfirmed && (range.first..=range.last).contains(&index))
    };
    let mut holders = others.values().map(|other| &other.log).filter(|log| log.contains(index, term));
    if voter_set.voters.is_quorum(never_had) {
        Step::Discard(index, term, DiscardReason::Minority)
    } else if is_torn(own) && holders.all(is_torn) {
        Step::Discard(index, term, DiscardReason::Unconfirmed)
    } else {
        wait(format!("; it may be committed, so {RECOVER}"))
    }
}

/// Says what to do about a database that is `lost`, if no peer can replace it.
pub(super) fn wait_for_database(lost: &str, others: &Summaries) -> String {
    format!(
        "{lost}, and {}; put the database back and restart, or start the other servers (if they have no copy \
         either, {RECOVER}); {RECOVER_AGAIN}",
        nobody("a usable copy", others)
    )
}

const RECOVER: &str = "run `quorate recover` to see what can be saved; a backup may have more";

/// Formats a message that none of the responding servers has `what`.
fn nobody(what: &str, others: &Summaries) -> String {
    if others.is_empty() {
        "no other server has responded".to_owned()
    } else {
        format!("none of {} has {what}", list(others.keys()))
    }
}
