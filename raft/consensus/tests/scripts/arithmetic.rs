//! Commands that compute memberships, commit indexes and election results without a cluster.

use std::collections::BTreeMap;

use quorate_consensus::{ConfChange, JointConfig, MajorityConfig, Membership, NodeId};

use crate::{Result, arguments::Arguments, show};

/// Applies a change, and returns the new membership or the reason for the refusal.
pub(crate) fn change(membership: &mut Membership, change: &ConfChange) -> String {
    match membership.after(change) {
        Ok(next) => {
            *membership = next;
            format!("{} -> {membership}", show::change(change))
        }
        Err(error) => format!("{}: {error} -> reject", show::change(change)),
    }
}

/// Runs `committed "1 2 3" outgoing=… idx="5 _ 7"`. A voter with `_` has no entries.
pub(crate) fn committed(arguments: &mut Arguments<'_>) -> Result<String> {
    let (voters, words) = answers(arguments, "idx", |word| word.parse::<u64>().is_ok())?;
    let index = voters.quorum_value(|node| words[&node].parse::<u64>().unwrap_or(0));
    Ok(format!("{} -> {index}", show_answers(&voters, &words)))
}

/// Runs `vote "1 2 3" outgoing=… votes="y n _"`. A voter with `_` has not answered yet.
pub(crate) fn vote(arguments: &mut Arguments<'_>) -> Result<String> {
    let (voters, words) = answers(arguments, "votes", |word| word == "y" || word == "n")?;
    let has_won = voters.is_quorum(|node| words[&node] == "y");
    let can_win = voters.is_quorum(|node| words[&node] != "n");
    let result = match (has_won, can_win) {
        (true, _) => "won",
        (false, true) => "pending",
        (false, false) => "lost",
    };
    Ok(format!("{} -> {result}", show_answers(&voters, &words)))
}

/// Takes the voters, and the option `key`, which has a word for each of them in the order of their ids.
fn answers(
    arguments: &mut Arguments<'_>,
    key: &str,
    is_valid: fn(&str) -> bool,
) -> Result<(JointConfig, BTreeMap<NodeId, String>)> {
    let incoming = arguments.require("the list of voters")?;
    let voters = arguments.voters(incoming)?;
    let words: Vec<String> = arguments.option(key)?.unwrap_or_default();
    if words.len() != voters.nodes().count() || !words.iter().all(|word| word == "_" || is_valid(word)) {
        return Err(format!("{key} needs one valid word for each voter").into());
    }
    let words = voters.nodes().zip(words).collect();
    Ok((voters, words))
}

/// Lists the incoming and the outgoing voters with their words: `n1=12 n2=5 | n2=5 n3=_`.
fn show_answers(voters: &JointConfig, words: &BTreeMap<NodeId, String>) -> String {
    let show = |set: &MajorityConfig| {
        let pairs: Vec<_> = set.nodes().iter().map(|node| format!("{node}={}", words[node])).collect();
        if pairs.is_empty() { "nobody".to_owned() } else { pairs.join(" ") }
    };
    let incoming = show(&voters.incoming);
    if voters.is_joint() { format!("{incoming} | {}", show(&voters.outgoing)) } else { incoming }
}
