//! Waits until all servers have reached the same state.

use std::{
    fmt, thread,
    time::{Duration, Instant},
};

use crate::{registers::Digest, server::ELSEWHERE, servers::Servers};

/// How long a server may take to answer.
const ANSWER: Duration = Duration::from_secs(5);

/// Why the servers have not reached the same state.
#[derive(Debug)]
pub(crate) enum NotConverged {
    /// Two servers have applied the same number of commands, but their states differ.
    Differ { one: u64, other: u64, commands: u64 },
    /// There was not enough time. This has the number of the group, or 0 for the servers' own state, and the last
    /// answer of each server.
    Apart(u64, Vec<(u64, String)>),
}

/// Waits until all members vote, and have applied the same commands in the same order. This is checked for their own
/// state, and then for that of each group.
pub(crate) fn settle(servers: &mut Servers, groups: u64, timeout: Duration) -> Result<(), NotConverged> {
    let deadline = Instant::now() + timeout;
    (0..=groups).try_for_each(|group| settle_group(servers, group, deadline))
}

fn settle_group(servers: &mut Servers, group: u64, deadline: Instant) -> Result<(), NotConverged> {
    let request = format!("state {group}");
    loop {
        let members = servers.members().to_vec();
        let ask = |id| (id, servers.ask(id, &request, ANSWER).unwrap_or_else(|| "nothing".to_owned()));
        // A group may not have a replica on each server. A new server may not know yet that it gets one.
        let replicas_min = members.len().min(3);
        let answers: Vec<_> =
            members.into_iter().map(ask).filter(|(_, answer)| answer != ELSEWHERE).collect();
        if answers.len() >= replicas_min && agree(&answers)? {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(NotConverged::Apart(group, answers));
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// Returns whether all servers have applied the same commands, and know that all of them vote.
fn agree(answers: &[(u64, String)]) -> Result<bool, NotConverged> {
    let voters = answers.len().to_string();
    let mut first: Option<(u64, Digest)> = None;
    let mut are_equal = true;
    for (id, answer) in answers {
        let digest =
            answer.rsplit_once(' ').and_then(|(digest, votes)| Some((Digest::parse(digest)?, votes)));
        let Some((digest, votes)) = digest else { return Ok(false) };
        let (one, other) = *first.get_or_insert((*id, digest));
        if digest.commands == other.commands && digest != other {
            return Err(NotConverged::Differ { one, other: *id, commands: digest.commands });
        }
        are_equal &= digest == other && votes == voters;
    }
    Ok(are_equal)
}

impl fmt::Display for NotConverged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Differ { one, other, commands } => {
                write!(
                    f,
                    "n{one} and n{other} have both applied {commands} commands, and their states differ"
                )
            }
            Self::Apart(group, answers) => {
                write!(f, "the servers have not come to the same state in group {group}:")?;
                answers.iter().try_for_each(|(id, answer)| write!(f, " n{id} says {answer};"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers<const N: usize>(answers: [&str; N]) -> Vec<(u64, String)> {
        (1..).zip(answers).map(|(id, answer)| (id, answer.to_owned())).collect()
    }

    #[test]
    fn servers_agree_if_they_have_applied_the_same_and_all_vote() {
        assert!(agree(&answers(["7 11 2", "7 11 2"])).unwrap());
        assert!(!agree(&answers(["7 11 2", "6 12 2"])).unwrap());
        assert!(!agree(&answers(["7 11 2", "nothing"])).unwrap());
        assert!(!agree(&answers(["7 11 2", "7 11 0"])).unwrap());
        let apart = agree(&answers(["7 11 3", "6 12 3", "7 13 3"]));
        assert!(matches!(apart, Err(NotConverged::Differ { one: 1, other: 3, commands: 7 })));
    }
}
