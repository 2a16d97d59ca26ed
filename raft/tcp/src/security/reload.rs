//! Hot reloading of secrets and certificates.
//!
//! New credentials are validated before they replace the current ones, so a corrupt or half-written file has
//! no effect. After a reload, connections that the new credentials would not have accepted are closed.
//! Otherwise an attacker with a stolen key could stay connected indefinitely.

use std::{
    fmt, io, mem,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use crate::{
    env::{Instant, fs, sync::Mutex, unix_millis},
    sockets::{Socket, WeakSocket},
};

/// A reload is reported as failed if it takes longer than this. A read from a network file system can block
/// indefinitely.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A secret's keys, or a set of TLS certificates.
pub(super) trait Credentials: Sized {
    type Error: fmt::Display;
    /// The credential that a peer presented in its handshake.
    type Proof;

    fn unreadable(path: &Path, cause: io::Error) -> Self::Error;

    /// Parses the contents of the files at `paths`.
    fn parse(paths: &[PathBuf], contents: &[Vec<u8>]) -> Result<Self, Self::Error>;

    /// Fails if `next`, though valid on its own, cannot be the intended replacement for these credentials.
    fn check_successor(&self, next: &Self) -> Result<(), Self::Error>;

    fn accepts(&self, proof: &Self::Proof) -> bool;

    /// Describes the credentials for logging, without revealing secrets.
    fn summary(&self) -> String;
}

/// Credentials that can be replaced, and the connections that depend on them.
pub(super) struct Reloadable<C: Credentials> {
    /// The files to reload from. Empty if the credentials did not come from regular files.
    paths: Vec<PathBuf>,
    /// The last valid file contents. This lock is held throughout a reload, and handshakes never take it.
    contents: Mutex<Vec<Vec<u8>>>,
    state: Mutex<State<C>>,
}

struct State<C: Credentials> {
    current: Arc<C>,
    connections: Vec<(WeakSocket, C::Proof)>,
    reloads: u64,
    error: Option<String>,
    /// When the current reload started.
    reloading_since: Option<Instant>,
}

/// The status of a server's credentials, for operators.
pub(crate) struct CredentialStatus {
    pub(crate) summary: String,
    pub(crate) has_files: bool,
    /// The number of times the credentials were replaced.
    pub(crate) reloads: u64,
    /// The reason the current file contents cannot be used, if any.
    pub(crate) error: Option<String>,
    /// `None` for a secret, which does not expire.
    pub(crate) expiry: Option<Expiry>,
}

/// A certificate's expiry.
#[derive(Clone, Copy)]
pub(crate) struct Expiry {
    /// The expiry time, relative to the Unix epoch.
    pub(crate) at: Duration,
    /// How long before expiry to start warning.
    pub(crate) notice: Duration,
}

impl<C: Credentials> Reloadable<C> {
    pub(super) fn new(credentials: C) -> Self {
        let state = State {
            current: Arc::new(credentials),
            connections: Vec::new(),
            reloads: 0,
            error: None,
            reloading_since: None,
        };
        Self { paths: Vec::new(), contents: Mutex::default(), state: Mutex::new(state) }
    }

    pub(super) fn from_files(mut paths: Vec<PathBuf>) -> Result<Self, C::Error> {
        let contents = read::<C>(&paths)?;
        let credentials = C::parse(&paths, &contents)?;
        // Disable reloading unless all paths are regular files, because a pipe can be read only once.
        if !paths.iter().all(|path| fs::is_regular_file(path)) {
            paths.clear();
        }
        let paths = paths.iter().map(fs::absolute).collect();
        Ok(Self { paths, contents: Mutex::new(contents), ..Self::new(credentials) })
    }

    pub(super) fn current(&self) -> Arc<C> {
        Arc::clone(&self.state.lock().current)
    }

    /// Rereads the files and applies their contents if they have changed.
    pub(super) fn reload(&self) -> Result<(), C::Error> {
        if self.paths.is_empty() {
            return Ok(());
        }
        let mut contents = self.contents.lock();
        self.state.lock().reloading_since = Some(Instant::now());
        // Reading a pipe could block forever, which would prevent all later reloads.
        let new = match self.paths.iter().find(|path| !fs::is_regular_file(path)) {
            Some(path) => Err(C::unreadable(path, io::Error::other("missing or not a regular file"))),
            None => read::<C>(&self.paths),
        };
        let reloaded = new.and_then(|new| {
            if new != *contents {
                self.replace(&Arc::new(C::parse(&self.paths, &new)?))?;
                *contents = new;
            }
            Ok(())
        });
        let mut state = self.state.lock();
        state.error = reloaded.as_ref().err().map(ToString::to_string);
        state.reloading_since = None;
        reloaded
    }

    /// Uses the current credentials of `other`.
    pub(super) fn renew(&self, other: &Self) -> Result<(), C::Error> {
        let _replacing = self.contents.lock();
        self.replace(&other.current())
    }

    fn replace(&self, next: &Arc<C>) -> Result<(), C::Error> {
        self.current().check_successor(next)?;
        let mut connections = {
            let mut state = self.state.lock();
            state.current = Arc::clone(next);
            state.reloads += 1;
            mem::take(&mut state.connections)
        };
        // Verifying thousands of certificates takes a while, so the lock is not held.
        for (socket, _) in
            connections.extract_if(.., |(socket, proof)| !socket.is_open() || !next.accepts(proof))
        {
            socket.shut();
        }
        self.state.lock().connections.append(&mut connections);
        Ok(())
    }

    /// Registers a connection that was authenticated with the credentials `used`. Fails if they have since
    /// been replaced by credentials that do not accept it.
    pub(super) fn register(&self, used: &Arc<C>, socket: &Socket, proof: C::Proof) -> io::Result<()> {
        let mut state = self.state.lock();
        if !Arc::ptr_eq(used, &state.current) && !state.current.accepts(&proof) {
            return Err(io::Error::other("the credentials were replaced"));
        }
        let connections = &mut state.connections;
        if connections.len() == connections.capacity() {
            connections.retain(|(socket, _)| socket.is_open());
            // Reserve as many slots as remain in use, to amortize the cost of the scan.
            connections.reserve(connections.len());
        }
        connections.push((socket.downgrade(), proof));
        Ok(())
    }

    pub(super) fn status(&self) -> CredentialStatus {
        let state = self.state.lock();
        let stall =
            state.reloading_since.map(|since| since.elapsed()).filter(|lasted| *lasted >= RELOAD_TIMEOUT);
        let describe_stall = |lasted: Duration| {
            let paths: Vec<_> = self.paths.iter().map(|path| path.display().to_string()).collect();
            format!(
                "reading {} has not finished in {lasted:.0?}; check for a hung file system",
                paths.join(", ")
            )
        };
        CredentialStatus {
            summary: state.current.summary(),
            has_files: !self.paths.is_empty(),
            reloads: state.reloads,
            error: stall.map(describe_stall).or_else(|| state.error.clone()),
            expiry: None,
        }
    }
}

fn read<C: Credentials>(paths: &[PathBuf]) -> Result<Vec<Vec<u8>>, C::Error> {
    paths.iter().map(|path| fs::read(path).map_err(|cause| C::unreadable(path, cause))).collect()
}

impl Expiry {
    pub(crate) fn has_passed(self) -> bool {
        self.at < Duration::from_millis(unix_millis())
    }

    /// Returns whether it is time to warn the operators.
    pub(crate) fn is_near(self) -> bool {
        Self { at: self.at.saturating_sub(self.notice), ..self }.has_passed()
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.has_passed() { "expired" } else { "expires" };
        write!(f, "{verb} at {}", humantime::format_rfc3339_seconds(UNIX_EPOCH + self.at))
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Barrier, thread};

    use super::*;

    /// Credentials whose replacement blocks until the test has reached the barrier.
    struct Blocking(Arc<Barrier>);

    impl Credentials for Blocking {
        type Error = io::Error;
        type Proof = ();

        fn unreadable(_: &Path, cause: io::Error) -> io::Error {
            cause
        }

        fn parse(_: &[PathBuf], _: &[Vec<u8>]) -> io::Result<Self> {
            Ok(Self(Arc::new(Barrier::new(2))))
        }

        fn check_successor(&self, _: &Self) -> io::Result<()> {
            self.0.wait();
            Ok(())
        }

        fn accepts(&self, (): &()) -> bool {
            true
        }

        fn summary(&self) -> String {
            String::new()
        }
    }

    /// While a hung file system blocks the reload, later changes to the secret are ignored, so the status must report
    /// it.
    #[test]
    fn hung_reload_is_reported_until_it_completes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let credentials = Arc::new(Reloadable::<Blocking>::from_files(vec![file.path().to_owned()]).unwrap());
        std::fs::write(&file, "new").unwrap();
        let reloading = Arc::clone(&credentials);
        let reload = thread::spawn(move || reloading.reload());
        let poll = |_| {
            thread::sleep(Duration::from_millis(100));
            credentials.status().error
        };
        assert!((0..1_800).find_map(poll).unwrap().contains("has not finished"));
        credentials.current().0.wait();
        reload.join().unwrap().unwrap();
        assert_eq!(credentials.status().error, None);
    }
}
