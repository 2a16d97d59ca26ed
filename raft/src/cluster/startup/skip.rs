//! Lets the servers agree to skip a command that makes the state machine panic.
//!
//! If the state machine panics while it applies a committed command, its server stops. The command stays in the log, so
//! the server stops again after each restart, and so do all other servers that apply it. To solve this, an operator can
//! configure the servers to [skip the command](crate::ServerBuilder::skip_command).
//!
//! All servers must make the same decision, because otherwise their states diverge. So a server that is configured to
//! skip a command first asks the others. It continues when a majority of the servers has the same configuration, and it
//! refuses to start if another server has applied the command. The agreed commands are stored in the file `skipped` of
//! the server's directory. It contains a checksum and the indexes of the commands, like `identity`.

use std::{collections::BTreeSet, time::Duration};

use slog::warn;

use super::Startup;
use crate::{
    cluster::Cluster,
    data_dir::{DataDir, meta_file},
    error::{ServerError, list},
    protocol::{Reason, Request, Response, SkipVote},
    replica::SkippedCommands,
};

/// The shortest and the longest pause before the server asks the others again.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// Returns the commands on which the servers have already agreed.
pub(crate) fn read_skipped(directory: &DataDir) -> Result<SkippedCommands, ServerError> {
    Ok(meta_file::read(directory.files(), &directory.join("skipped"))?.unwrap_or_default())
}

/// Waits until a majority of the cluster is configured to skip the commands in `new`, and adds them to the file. `others`
/// contains the addresses of the other servers.
pub(crate) fn agree_on_skipped(
    startup: &Startup,
    directory: &DataDir,
    others: &BTreeSet<String>,
    new: &SkippedCommands,
) -> Result<(), ServerError> {
    for index in new {
        agree_on(startup, others, *index)?;
        warn!(
            startup.logger,
            "skipping the command at index {index} of the log if it panics, as a majority of the servers does"
        );
    }
    let agreed = &read_skipped(directory)? | new;
    meta_file::write(directory.files(), &directory.join("skipped"), &agreed)
        .map_err(|source| directory.failed(source))
}

fn agree_on(startup: &Startup, others: &BTreeSet<String>, index: u64) -> Result<(), ServerError> {
    let mut wait = startup.begin_wait(PAUSE);
    loop {
        let mut missing = BTreeSet::new();
        for address in others {
            match startup.call(address, &Request::Skip(index)) {
                Ok(Response::Skip(SkipVote::Skips)) => {}
                Ok(Response::Skip(SkipVote::HasApplied)) => {
                    return Err(ServerError::AppliedElsewhere { index, address: address.clone() });
                }
                _ => drop(missing.insert(address.clone())),
            }
        }
        let servers = others.len() + 1;
        if 2 * (servers - missing.len()) > servers {
            return Ok(());
        }
        wait.pause(&format!(
            "a majority of the servers to be configured to skip the command at index {index}; still missing: {}",
            list(&missing)
        ))?;
    }
}

/// Responds to the other servers, which are asking the same, while this one waits to skip these commands.
pub(crate) fn respond_while_skipping(skipped: &SkippedCommands, request: &Request) -> Response {
    match request {
        Request::Skip(index) if skipped.contains(index) => Response::Skip(SkipVote::Skips),
        Request::Skip(_) => Response::Skip(SkipVote::NotConfigured),
        _ => Response::refused(Reason::Stopped),
    }
}

impl Cluster {
    /// Returns the vote of this running server on a command that another one wants to skip.
    pub(crate) fn vote_to_skip(&self, index: u64) -> SkipVote {
        if self.context.skipped.contains(&index) {
            SkipVote::Skips
        } else if self.main.node.status().core.applied.0 >= index {
            SkipVote::HasApplied
        } else {
            SkipVote::NotConfigured
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{env, logging, transport::TcpOptions};

    #[test]
    fn what_was_agreed_is_kept_and_damage_is_noticed() {
        let path = tempfile::tempdir().unwrap();
        let directory = DataDir::open(env::file_system(), path.path()).unwrap();
        let startup =
            Startup::new(&TcpOptions::default(), Some(1), Some(Duration::ZERO), &logging::discard());
        agree_on_skipped(&startup, &directory, &[].into(), &[7].into()).unwrap();
        // No server responds at these addresses.
        let others = ["127.0.0.1:1", "127.0.0.1:2"].map(str::to_owned).into();
        let alone = agree_on_skipped(&startup, &directory, &others, &[8].into());
        assert!(matches!(alone, Err(ServerError::TimedOut(_))), "{alone:?}");
        assert_eq!(read_skipped(&directory).unwrap(), [7].into());

        let file = directory.join("skipped");
        let mut bytes = std::fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&file, bytes).unwrap();
        assert!(matches!(read_skipped(&directory), Err(ServerError::Damaged(_))));
    }
}
