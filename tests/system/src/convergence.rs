//! Waits for all servers to converge to the same state.

use std::{
    thread,
    time::{Duration, Instant},
};

use crate::{registers::Digest, server::NO_REPLICA, servers::Servers};

/// How long a server may take to answer.
const ANSWER: Duration = Duration::from_secs(5);

/// Waits until all servers have applied the same commands in the same order, first in the main group
/// (number 0) and then in each named group. The error describes a violation.
pub(crate) fn settle(servers: &mut Servers, groups: u64, timeout: Duration) -> Result<(), String> {
    let deadline = Instant::now() + timeout;
    (0..=groups).try_for_each(|group| settle_group(servers, group, deadline))
}

fn settle_group(servers: &mut Servers, group: u64, deadline: Instant) -> Result<(), String> {
    let request = format!("state {group}");
    loop {
        let ids = servers.ids();
        let ask = |id| (id, servers.ask(id, &request, ANSWER).unwrap_or_else(|| "nothing".to_owned()));
        let answers: Vec<_> = ids.map(ask).filter(|(_, answer)| answer != NO_REPLICA).collect();
        if !answers.is_empty() && agree(&answers)? {
            return Ok(());
        }
        if Instant::now() > deadline {
            let said: Vec<_> = answers.iter().map(|(id, answer)| format!("n{id} says {answer}")).collect();
            let said = said.join("; ");
            return Err(format!("servers did not converge in group {group}: {said}"));
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// Returns whether these are the answers of all voters, and all of them have applied the same commands. Fails if two
/// have applied the same number of commands, but their states differ.
fn agree(answers: &[(u64, String)]) -> Result<bool, String> {
    let voters = answers.len().to_string();
    let mut first: Option<(u64, Digest)> = None;
    let mut are_equal = true;
    for (id, answer) in answers {
        let digest =
            answer.rsplit_once(' ').and_then(|(digest, votes)| Some((Digest::parse(digest)?, votes)));
        let Some((digest, votes)) = digest else { return Ok(false) };
        let (one, other) = *first.get_or_insert((*id, digest));
        if digest.commands == other.commands && digest != other {
            let commands = digest.commands;
            return Err(format!(
                "n{one} and n{id} have both applied {commands} commands, but their states differ"
            ));
        }
        are_equal &= digest == other && votes == voters;
    }
    Ok(are_equal)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers<const N: usize>(answers: [&str; N]) -> Vec<(u64, String)> {
        (1..).zip(answers).map(|(id, answer)| (id, answer.to_owned())).collect()
    }

    #[test]
    fn agreement_requires_equal_digests_from_all_voters() {
        assert!(agree(&answers(["7 11 2", "7 11 2"])).unwrap());
        assert!(!agree(&answers(["7 11 2", "6 12 2"])).unwrap());
        assert!(!agree(&answers(["7 11 2", "nothing"])).unwrap());
        assert!(!agree(&answers(["7 11 3", "7 11 3"])).unwrap(), "a voter is missing");
        let error = agree(&answers(["7 11 3", "6 12 3", "7 13 3"])).unwrap_err();
        assert!(error.starts_with("n1 and n3 have both applied 7 commands"), "{error}");
    }
}
