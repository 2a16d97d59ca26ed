//! Lets the servers agree to skip a command that makes the state machine panic.
//!
//! If the state machine panics while it applies a committed command, its server stops. The command stays in the log, so
//! the server stops again after each restart, and so do all other servers that apply it. To solve this, an operator can
//! configure the servers to [skip the command](super::ServerBuilder::skip_command).
//!
//! All servers must make the same decision, because otherwise their states diverge. So a server that is configured to
//! skip a command first asks the others. It continues when a majority of the servers has the same configuration, and it
//! refuses to start if another server has applied the command. The agreed commands are stored in the file `skipped` of
//! the server's directory. It contains a checksum and the indexes of the commands, like `identity`.

use std::{collections::BTreeSet, io, path::Path, sync::Arc, time::Duration};

use slog::{Logger, warn};

use super::{
    asking::ask,
    builder::bind,
    codec,
    error::{ServerError, list},
    protocol::{Answer, Reason, Request, SkipVote},
    reception::{Pending, Reception, Service},
    service::say,
};
use crate::{
    env::{file_system, thread},
    runtime::{Clock as _, SystemClock},
    transport::{TcpOptions, TcpTransport},
    util::{alarm::Alarm, atomic_file, backoff::Backoff},
};

/// The shortest and the longest pause before the server asks the others again.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// The timeout for the answer of another server.
const PATIENCE: Duration = Duration::from_secs(5);

/// The maximum number of connections while the servers are agreeing.
const VISITORS_MAX: usize = 64;

/// The indexes of the commands that are skipped if they panic.
pub(super) type Skipped = BTreeSet<u64>;

/// A server that is configured to skip commands, and asks the others.
pub(super) struct Skipping<'a> {
    /// The address at which the server listens, if it does.
    pub(super) listen: Option<&'a str>,
    /// The addresses of the other servers of the cluster.
    pub(super) others: BTreeSet<String>,
    pub(super) tcp: &'a TcpOptions,
    /// The id of the cluster. The servers of other clusters have no vote.
    pub(super) cluster: u64,
    pub(super) logger: &'a Logger,
    /// The maximum duration. `None` means that there is no limit.
    pub(super) timeout: Option<Duration>,
}

impl Skipping<'_> {
    /// Waits until a majority of the servers is configured to skip the commands in `told`. Returns all commands that
    /// must be skipped, and stores them in `file`.
    pub(super) fn agree(&self, told: &Skipped, file: &Path) -> Result<Skipped, ServerError> {
        let mut agreed = read(file)?;
        if told.is_subset(&agreed) {
            return Ok(agreed);
        }
        agreed.extend(told);
        let _port = self.receive(Told(agreed.clone()))?;
        for index in told {
            self.agree_on(*index)?;
            warn!(
                self.logger,
                "skipping the command at index {index} of the log if it panics, as a majority of the servers does"
            );
        }
        write(file, &agreed).map_err(|source| ServerError::Directory { path: file.to_owned(), source })?;
        Ok(agreed)
    }

    fn agree_on(&self, index: u64) -> Result<(), ServerError> {
        let (clock, mut waiting) = (SystemClock::new(), Alarm::default());
        let mut pauses = Backoff::new(PAUSE.0, PAUSE.1, index);
        loop {
            let mut missing = BTreeSet::new();
            for address in &self.others {
                match ask(address, self.tcp, Some(self.cluster), &Request::Skip(index), PATIENCE) {
                    Ok(Answer::Skip(SkipVote::Skips)) => {}
                    Ok(Answer::Skip(SkipVote::HasApplied)) => {
                        return Err(ServerError::AppliedElsewhere { index, address: address.clone() });
                    }
                    _ => drop(missing.insert(address.clone())),
                }
            }
            let servers = self.others.len() + 1;
            if 2 * (servers - missing.len()) > servers {
                return Ok(());
            }
            let waits_for = format!(
                "a majority of the servers must be configured to skip the command at index {index}; still missing: {}",
                list(&missing)
            );
            if self.timeout.is_some_and(|timeout| clock.now() >= timeout) {
                return Err(ServerError::TimedOut(waits_for));
            }
            if waiting.raise(clock.now()) {
                warn!(self.logger, "still waiting before this server starts: {waits_for}");
            }
            thread::sleep(pauses.next());
        }
    }

    /// Answers the requests of the other servers, which are asking the same, until the result is dropped.
    fn receive(&self, told: Told) -> Result<Option<TcpTransport>, ServerError> {
        let Some(listen) = self.listen.filter(|_| !self.others.is_empty()) else { return Ok(None) };
        let port =
            bind(listen, |listen| TcpTransport::bind_for_clients(listen, self.tcp.clone(), self.logger))?;
        let reception =
            Reception::start(Arc::new(told), VISITORS_MAX, self.tcp.max_message_bytes, self.logger);
        port.accept_clients(Arc::new(reception.map_err(ServerError::Thread)?));
        Ok(Some(port))
    }
}

/// Answers requests while the servers are agreeing.
struct Told(Skipped);

impl Service for Told {
    fn answer(&self, request: &[u8]) -> Pending {
        say(&match codec::decode(request) {
            Ok(Request::Skip(index)) if self.0.contains(&index) => Answer::Skip(SkipVote::Skips),
            Ok(Request::Skip(_)) => Answer::Skip(SkipVote::WasNotTold),
            Ok(_) => Answer::Refused { reason: Reason::Stopped, leader: None },
            Err(_) => Answer::NotUnderstood,
        })
        .into()
    }
}

/// Reads the commands on which the servers have already agreed.
fn read(file: &Path) -> Result<Skipped, ServerError> {
    let bytes = match atomic_file::read(&*file_system(), file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Skipped::new()),
        Err(source) => return Err(ServerError::Directory { path: file.to_owned(), source }),
    };
    let skipped = atomic_file::check(&bytes).and_then(|skipped| codec::decode(skipped).ok());
    skipped.ok_or_else(|| ServerError::Damaged(file.to_owned()))
}

fn write(file: &Path, skipped: &Skipped) -> io::Result<()> {
    let skipped = codec::encode(skipped).map_err(io::Error::other)?;
    atomic_file::write(&*file_system(), file, &atomic_file::with_checksum(&skipped))
}

#[cfg(test)]
mod tests {
    use slog::{Discard, o};

    use super::*;

    #[test]
    fn what_was_agreed_is_kept_and_damage_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("skipped");
        let (tcp, logger) = (TcpOptions::default(), Logger::root(Discard, o!()));
        let skipping = |others: &[&str]| {
            let others = others.iter().map(|other| (*other).to_owned()).collect();
            Skipping {
                listen: None,
                others,
                tcp: &tcp,
                cluster: 1,
                logger: &logger,
                timeout: Some(Duration::ZERO),
            }
        };
        assert_eq!(skipping(&[]).agree(&Skipped::from([7]), &file).unwrap(), Skipped::from([7]));
        // No server answers at these addresses, but no answer is necessary.
        let others = ["127.0.0.1:1", "127.0.0.1:2"];
        assert_eq!(skipping(&others).agree(&Skipped::new(), &file).unwrap(), Skipped::from([7]));
        assert_eq!(skipping(&others).agree(&Skipped::from([7]), &file).unwrap(), Skipped::from([7]));
        let alone = skipping(&others).agree(&Skipped::from([8]), &file);
        assert!(matches!(alone, Err(ServerError::TimedOut(_))), "{alone:?}");

        let mut bytes = std::fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&file, bytes).unwrap();
        assert!(matches!(skipping(&[]).agree(&Skipped::new(), &file), Err(ServerError::Damaged(_))));
    }
}
