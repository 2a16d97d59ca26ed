//! The secret that all nodes of a cluster share.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use blake2::{Blake2s256, Digest as _};

use crate::env::fs;

/// The minimum size of a secret. A shorter one could be guessed.
const MIN_BYTES: usize = 16;
/// Hashed together with the secret, so that other uses of the same secret result in different keys.
const CONTEXT: &[u8] = b"quorate secret 1\0";

/// The pre-shared key of the Noise protocol, which is derived from a secret.
pub(crate) type Key = [u8; 32];

/// A secret that only the nodes of a cluster know. Set it with
/// [`TcpOptions::secret`](crate::transport::tcp::TcpOptions::secret).
///
/// Each node proves to its peers that it knows the secret, without sending it. All data after that is encrypted and
/// authenticated. A process that does not know the secret can neither read nor send anything.
///
/// Create a secret once, and copy the file to all nodes over a secure connection:
/// ```sh
/// (umask 077; head -c 32 /dev/urandom | base64 > cluster.secret)
/// ```
/// Do not use a password that people can remember. An attacker who has recorded the first bytes of a connection can try
/// millions of passwords per second.
///
/// # Changing the secret while the cluster runs
/// Nodes with different secrets cannot communicate. So restart all nodes one after another, three times:
///
/// 1. with the old secret, [`accepting`](Self::accepting) the new one;
/// 2. with the new secret, accepting the old one;
/// 3. with the new secret alone.
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate::{TcpOptions, transport::tcp::Secret};
///
/// let secret = Secret::from_file("new.secret")?.accepting(Secret::from_file("old.secret")?);
/// let options = TcpOptions { secret: Some(secret), ..TcpOptions::default() };
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Secret {
    /// The secret with which this node connects to its peers.
    own: Key,
    /// Further secrets that callers may use.
    accepted: Vec<Key>,
    /// The files with secrets that other users of the machine can read.
    readable_by_others: Vec<PathBuf>,
}

/// Why a secret cannot be used.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The file cannot be read.
    #[error("cannot read the secret in {}: {source}; check the path and who may read it", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The file is empty, or contains only white space.
    #[error("the file {} contains no secret: create one with `head -c 32 /dev/urandom | base64`", path.display())]
    Empty {
        /// The file.
        path: PathBuf,
    },
    /// The secret is too short, and could be guessed.
    #[error(
        "the secret{} has {bytes} bytes, which is too short to be safe: create one of at least {MIN_BYTES}, with \
         `head -c 32 /dev/urandom | base64`",
        place(path.as_deref())
    )]
    TooShort {
        /// The file that contains the secret, if it was read from one.
        path: Option<PathBuf>,
        /// The size of the secret, in bytes.
        bytes: usize,
    },
}

quorate_consensus::debug_as_display!(SecretError);

fn place(path: Option<&Path>) -> String {
    path.map(|path| format!(" in {}", path.display())).unwrap_or_default()
}

impl Secret {
    /// Reads a secret from a file. White space at its beginning and its end is ignored.
    ///
    /// If other users of the machine can read the file, the transport logs a warning when it starts.
    ///
    /// # Errors
    /// Returns a [`SecretError`] if the file cannot be read, is empty, or contains fewer than 16 bytes.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, SecretError> {
        let path = path.as_ref();
        let unreadable = |source| SecretError::Unreadable { path: path.to_owned(), source };
        let bytes = fs::read(path).map_err(unreadable)?;
        let own = derive(&bytes).map_err(|length| match length {
            0 => SecretError::Empty { path: path.to_owned() },
            bytes => SecretError::TooShort { path: Some(path.to_owned()), bytes },
        })?;
        let is_open = fs::can_others_read(path).map_err(unreadable)?;
        let readable_by_others = is_open.then(|| path.to_owned()).into_iter().collect();
        Ok(Self { own, accepted: Vec::new(), readable_by_others })
    }

    /// Creates a secret from bytes. White space at the beginning and the end is ignored, as in a file.
    ///
    /// # Errors
    /// Returns [`SecretError::TooShort`] if the secret has fewer than 16 bytes.
    pub fn from_bytes(secret: impl AsRef<[u8]>) -> Result<Self, SecretError> {
        let own = derive(secret.as_ref()).map_err(|bytes| SecretError::TooShort { path: None, bytes })?;
        Ok(Self { own, accepted: Vec::new(), readable_by_others: Vec::new() })
    }

    /// Lets callers use the secret `other` too. Use this while you change the cluster's secret.
    #[must_use]
    pub fn accepting(mut self, other: Self) -> Self {
        self.accepted.push(other.own);
        self.accepted.extend(other.accepted);
        self.readable_by_others.extend(other.readable_by_others);
        self
    }

    /// Returns the key with which this node connects to its peers.
    pub(crate) const fn own(&self) -> &Key {
        &self.own
    }

    /// Returns the keys with which peers may connect to this node.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.own).chain(&self.accepted)
    }

    pub(crate) fn readable_by_others(&self) -> &[PathBuf] {
        &self.readable_by_others
    }
}

/// Derives the key from a secret. If the secret is too short, returns its size as an error.
fn derive(secret: &[u8]) -> Result<Key, usize> {
    let secret = secret.trim_ascii();
    if secret.len() < MIN_BYTES {
        return Err(secret.len());
    }
    Ok(Blake2s256::new().chain_update(CONTEXT).chain_update(secret).finalize().into())
}

/// Never shows the secret.
impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    const TEXT: &str = "0123456789abcdef";

    fn in_file(content: &[u8], mode: u32) -> Result<Secret, SecretError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, content).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        Secret::from_file(&file)
    }

    #[test]
    fn white_space_around_a_secret_does_not_count() {
        let plain = Secret::from_bytes(TEXT).unwrap();
        let in_file = in_file(format!(" {TEXT}\r\n\n").as_bytes(), 0o600).unwrap();
        assert_eq!(plain.own, in_file.own);
        assert_ne!(plain.own, Secret::from_bytes("0123456789 abcdef").unwrap().own);
    }

    #[test]
    fn a_file_without_a_sound_secret_is_an_error_that_names_it() {
        let unreadable = Secret::from_file("/no/such/file").unwrap_err().to_string();
        assert!(unreadable.starts_with("cannot read the secret in /no/such/file: "), "{unreadable}");
        assert!(Secret::from_file("/").unwrap_err().to_string().contains("in /: "), "a directory");
        let empty = in_file(b" \n", 0o600).unwrap_err();
        assert!(matches!(empty, SecretError::Empty { .. }), "{empty}");
        let short = in_file(&TEXT.as_bytes()[1..], 0o600).unwrap_err();
        assert!(matches!(short, SecretError::TooShort { path: Some(_), bytes: 15 }), "{short}");
        let short = Secret::from_bytes("short").unwrap_err().to_string();
        assert!(short.starts_with("the secret has 5 bytes, which is too short"), "{short}");
    }

    #[test]
    fn a_file_that_others_can_read_is_remembered_for_a_warning() {
        for (mode, count) in [(0o600, 0), (0o400, 0), (0o640, 1), (0o604, 1)] {
            let secret = in_file(TEXT.as_bytes(), mode).unwrap();
            assert_eq!(secret.readable_by_others().len(), count, "{mode:o}");
        }
    }

    #[test]
    fn debug_shows_neither_the_secret_nor_its_key() {
        let secret = Secret::from_bytes(TEXT).unwrap();
        assert_eq!(format!("{secret:?}"), "Secret { .. }");
    }
}
