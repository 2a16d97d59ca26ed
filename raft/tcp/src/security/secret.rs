//! The secrets with which servers, admins and clients prove their roles.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    reload::{CredentialStatus, Credentials, Reloadable},
    secret_keys::{Key, Keys},
};
use crate::{Role, env::fs, util::resource_errors::remedy};

/// The minimum size of a secret that consists of arbitrary bytes. A shorter one could be guessed.
const MIN_BYTES: usize = 16;

/// A secret with which a server, an admin or a client proves its [`Role`]. It is never sent. All data after
/// the proof is encrypted and authenticated, and a process without a secret can neither read nor send
/// anything.
///
/// All servers have the **cluster's secret**. The secrets of admins and clients are derived from it, and no
/// stronger secret can be computed from a weaker one:
/// ```sh
/// quorate secret new cluster.secret
/// quorate secret derive client.secret --role client --from cluster.secret
/// ```
///
/// # The file
/// A file has one secret in each line. A server uses the first one for its own connections, and accepts
/// callers with any of them. Empty lines, and lines that begin with `#`, are ignored.
///
/// If a file contains nothing that `quorate secret` has written, its whole contents are a cluster's secret,
/// for example the output of `head -c 32 /dev/urandom | base64`. Do not use a password that people can
/// remember. An attacker who has recorded the first bytes of a connection can try thousands of passwords per
/// second on each processor.
///
/// A server reads the file again every second, and a client whenever it connects. So the secret can be
/// changed while the cluster runs. Clones share the secret, so it changes for all of them.
#[derive(Clone)]
pub struct Secret {
    pub(super) list: Arc<Reloadable<SecretList>>,
    /// The file, if other users of the machine can read it.
    readable_by_others: Option<PathBuf>,
}

/// The secrets of one file. All of them have the same role.
pub(super) struct SecretList {
    /// The secret with which this process connects to servers.
    pub(super) own: Keys,
    /// Further secrets that callers may use.
    others: Vec<Keys>,
    /// Whether the secrets were read from lines with checksums.
    has_checksums: bool,
}

/// Why a secret cannot be used.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The file cannot be read.
    #[error(
        "cannot read the secret in {}: {cause}; {remedy}",
        path.display(),
        remedy = remedy(.cause, "check the path and who may read it")
    )]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
    /// The secret is empty, or so short that it could be guessed.
    #[error(
        "the secret{} has {bytes} bytes, and needs at least {MIN_BYTES}: create one with `quorate secret \
         new`",
        place(path.as_deref())
    )]
    TooShort {
        /// The file that contains the secret, if it was read from one.
        path: Option<PathBuf>,
        /// The size of the secret, in bytes.
        bytes: usize,
    },
    /// A line is damaged or incomplete, or has another role than the first one.
    #[error(
        "line {line} of the secret{} is damaged, or is for another role than the lines before it: copy it \
         again",
        place(path.as_deref())
    )]
    Corrupt {
        /// The file that contains the secret, if it was read from one.
        path: Option<PathBuf>,
        /// The number of the line, counted from 1.
        line: usize,
    },
    /// A secret cannot be derived from a weaker one, or replaced by one for another role.
    #[error("the secret is for the role `{}`, and one for `{}` is needed", found.name(), needed.name())]
    OtherRole {
        /// The role of the secret.
        found: Role,
        /// The role that it should have.
        needed: Role,
    },
    /// A secret that is in use can be replaced only by one with a checksum. Otherwise, any text that gets
    /// into the file by mistake would cut the server off.
    #[error(
        "the new secret has no checksum, so it may be damaged: create it with `quorate secret new`, or \
         convert it with `quorate secret derive --role server`"
    )]
    NoChecksum,
}

quorate_consensus::debug_with_message!(SecretError: Unreadable, TooShort, Corrupt, OtherRole, NoChecksum);

fn place(path: Option<&Path>) -> String {
    path.map(|path| format!(" in {}", path.display())).unwrap_or_default()
}

impl Secret {
    /// Creates the secret of a new cluster, like `quorate secret new`.
    ///
    /// # Errors
    /// Fails if the operating system has no random numbers.
    pub fn generate() -> io::Result<Self> {
        Ok(Self::new(SecretList { own: Keys::generate()?, others: Vec::new(), has_checksums: true }))
    }

    /// Reads a secret from [a file](Self#the-file). If other users of the machine can read it, a server logs
    /// a warning.
    ///
    /// # Errors
    /// Returns a [`SecretError`] if the file cannot be read, is damaged, or contains fewer than 16 bytes.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, SecretError> {
        let path = path.as_ref();
        let list = Arc::new(Reloadable::<SecretList>::from_files(vec![path.to_owned()])?);
        let is_open = fs::can_others_read(path).map_err(|cause| SecretList::unreadable(path, cause))?;
        Ok(Self { list, readable_by_others: is_open.then(|| path.to_owned()) })
    }

    /// Reads a secret from the contents of [such a file](Self#the-file).
    ///
    /// # Errors
    /// Returns a [`SecretError`] if the secret is damaged, or has fewer than 16 bytes.
    pub fn from_bytes(secret: impl AsRef<[u8]>) -> Result<Self, SecretError> {
        SecretList::from_bytes(secret.as_ref(), None).map(Self::new)
    }

    fn new(list: SecretList) -> Self {
        Self { list: Arc::new(Reloadable::new(list)), readable_by_others: None }
    }

    /// Returns the role that this secret proves.
    #[must_use]
    pub fn role(&self) -> Role {
        self.list.current().own.role
    }

    /// Returns the secret for `role`, like `quorate secret derive`. It does not follow later changes of this
    /// one.
    ///
    /// # Errors
    /// [`SecretError::OtherRole`] if `role` is stronger than the role of this secret.
    pub fn derive(&self, role: Role) -> Result<Self, SecretError> {
        let list = self.list.current();
        let derive = |keys: &Keys| {
            keys.for_role(role).ok_or(SecretError::OtherRole { found: keys.role, needed: role })
        };
        let others = list.others.iter().map(derive).collect::<Result<_, _>>()?;
        Ok(Self::new(SecretList { own: derive(&list.own)?, others, has_checksums: true }))
    }

    /// Returns the contents for a file. **They are the secret itself**, so do not log them.
    #[must_use]
    pub fn expose(&self) -> String {
        self.list.current().all().map(|keys| keys.to_line() + "\n").collect()
    }

    /// Reads the file again now, if the secret has come from one. Connections that were made with a secret
    /// that is no longer in it are closed.
    ///
    /// # Errors
    /// Returns a [`SecretError`] if the new contents cannot be used. The secret then stays as it was.
    pub fn reload(&self) -> Result<(), SecretError> {
        self.list.reload()
    }

    /// Like [`reload`](Self::reload), for a secret that is not in a file: replaces this secret by `other`.
    ///
    /// # Errors
    /// Returns a [`SecretError`] if `other` is for another role, or has no checksum.
    pub fn renew(&self, other: &Self) -> Result<(), SecretError> {
        self.list.renew(&other.list)
    }

    pub(crate) fn status(&self) -> CredentialStatus {
        self.list.status()
    }

    pub(crate) fn readable_by_others(&self) -> Option<&Path> {
        self.readable_by_others.as_deref()
    }
}

impl SecretList {
    fn from_bytes(bytes: &[u8], path: Option<&Path>) -> Result<Self, SecretError> {
        let text = String::from_utf8_lossy(bytes);
        let path = || path.map(Path::to_owned);
        if !Keys::appear_in(&text) {
            let bytes = bytes.trim_ascii();
            if bytes.len() < MIN_BYTES {
                return Err(SecretError::TooShort { path: path(), bytes: bytes.len() });
            }
            return Ok(Self { own: Keys::of_bytes(bytes), others: Vec::new(), has_checksums: false });
        }
        let mut all: Vec<Keys> = Vec::new();
        for (line, text) in (1..).zip(text.lines().map(str::trim)) {
            if !text.is_empty() && !text.starts_with('#') {
                let keys =
                    Keys::from_line(text).filter(|keys| all.iter().all(|other| other.role == keys.role));
                all.push(keys.ok_or_else(|| SecretError::Corrupt { path: path(), line })?);
            }
        }
        let (own, others) =
            all.split_first().ok_or_else(|| SecretError::TooShort { path: path(), bytes: 0 })?;
        Ok(Self { own: own.clone(), others: others.to_vec(), has_checksums: true })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Keys> {
        std::iter::once(&self.own).chain(&self.others)
    }
}

impl Credentials for SecretList {
    type Error = SecretError;
    /// The servers' public key in the secret with which the connection was made.
    type Proof = Key;

    fn unreadable(path: &Path, cause: io::Error) -> SecretError {
        SecretError::Unreadable { path: path.to_owned(), cause }
    }

    fn parse(paths: &[PathBuf], contents: &[Vec<u8>]) -> Result<Self, SecretError> {
        Self::from_bytes(&contents[0], Some(&paths[0]))
    }

    fn check_successor(&self, next: &Self) -> Result<(), SecretError> {
        if !next.has_checksums && !self.accepts(&next.own.public) {
            return Err(SecretError::NoChecksum);
        }
        let found = next.own.role;
        let needed = self.own.role;
        if found == needed { Ok(()) } else { Err(SecretError::OtherRole { found, needed }) }
    }

    fn accepts(&self, public: &Key) -> bool {
        self.all().any(|keys| keys.public == *public)
    }

    fn summary(&self) -> String {
        let accepted: Vec<_> = self.all().map(Keys::fingerprint).collect();
        format!(
            "this server connects with the secret {}, and accepts {}",
            accepted[0],
            accepted.join(" and ")
        )
    }
}

/// Never shows the secret.
impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const TEXT: &str = "0123456789abcdef";

    fn in_file(content: &[u8]) -> Result<Secret, SecretError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, content).unwrap();
        Secret::from_file(&file)
    }

    #[test]
    fn white_space_around_a_secret_does_not_count() {
        let plain = Secret::from_bytes(TEXT).unwrap();
        let in_file = in_file(format!(" {TEXT}\r\n\n").as_bytes()).unwrap();
        assert_eq!(plain.expose(), in_file.expose());
        assert_ne!(plain.expose(), Secret::from_bytes("0123456789 abcdef").unwrap().expose());
    }

    #[test]
    fn unreadable_or_too_short_secret_is_an_error_that_names_the_file() {
        let unreadable = Secret::from_file("/no/such/file").unwrap_err().to_string();
        assert!(unreadable.starts_with("cannot read the secret in /no/such/file: "), "{unreadable}");
        assert!(Secret::from_file("/").unwrap_err().to_string().contains("in /: "), "a directory");
        let empty = in_file(b" \n").unwrap_err();
        assert!(matches!(empty, SecretError::TooShort { path: Some(_), bytes: 0 }), "{empty}");
        let short = in_file(&TEXT.as_bytes()[1..]).unwrap_err();
        assert!(matches!(short, SecretError::TooShort { path: Some(_), bytes: 15 }), "{short}");
        let short = Secret::from_bytes("short").unwrap_err().to_string();
        assert!(short.starts_with("the secret has 5 bytes, and needs at least 16"), "{short}");
    }

    #[cfg(unix)]
    #[test]
    fn a_file_that_others_can_read_is_remembered_for_a_warning() {
        use std::os::unix::fs::PermissionsExt as _;

        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, TEXT).unwrap();
        for (mode, is_open) in [(0o600, false), (0o400, false), (0o640, true), (0o604, true)] {
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
            let secret = Secret::from_file(&file).unwrap();
            assert_eq!(secret.readable_by_others().is_some(), is_open, "{mode:o}");
        }
    }

    #[test]
    fn debug_shows_neither_the_secret_nor_its_key() {
        let secret = Secret::from_bytes(TEXT).unwrap();
        assert_eq!(format!("{secret:?}"), "Secret { .. }");
    }
}
