//! The keys in a secret, their derivation and their text encoding.
//!
//! ```text
//! cluster's secret ─┬─► the servers' private key ──► the servers' public key
//!                   └─► servers' pre-shared key ──► admins' pre-shared key ──► clients' pre-shared key
//! ```
//!
//! Every derivation is one-way. The public key is computed with X25519, and all other keys with the Noise
//! protocol's HKDF (RFC 5869). An admin or client secret consists of the role's pre-shared key and the
//! servers' public key.

use std::io;

use snow::{
    params::{DHChoice, HashChoice},
    resolvers::{CryptoResolver as _, DefaultResolver},
};

use crate::Role;

pub(super) type Key = [u8; 32];

/// The keys of one secret.
#[derive(Clone)]
pub(super) struct Keys {
    pub(super) role: Role,
    /// The pre-shared key, which proves the role.
    pub(super) shared: Key,
    /// The servers' public key, which callers use to authenticate them. It also identifies the cluster's
    /// secret.
    pub(super) public: Key,
    /// The cluster's secret. Only servers have it.
    root: Option<Key>,
}

impl Keys {
    /// Generates keys for a new cluster.
    pub(super) fn generate() -> io::Result<Self> {
        let mut random = DefaultResolver.resolve_rng().ok_or(io::ErrorKind::Unsupported)?;
        let mut root = Key::default();
        random.try_fill_bytes(&mut root).map_err(io::Error::other)?;
        Ok(Self::of_root(root))
    }

    /// Returns the keys of a cluster whose secret consists of arbitrary bytes.
    pub(super) fn of_bytes(bytes: &[u8]) -> Self {
        Self::of_root(derive("cluster", bytes))
    }

    fn of_root(root: Key) -> Self {
        #[expect(clippy::expect_used, reason = "this depends only on the build")]
        let mut curve = DefaultResolver
            .resolve_dh(&DHChoice::Curve25519)
            .expect("`Cargo.toml` enables this curve in `snow`");
        let mut public = Key::default();
        curve.set(&private_key(&root));
        public.copy_from_slice(curve.pubkey());
        Self { role: Role::Server, shared: derive(Role::Server.name(), &root), public, root: Some(root) }
    }

    /// Returns the servers' private key, if this is a server secret.
    pub(super) fn private(&self) -> Option<Key> {
        self.root.as_ref().map(private_key)
    }

    /// Derives the keys for `role`. Returns `None` if `role` is more privileged than `self.role`.
    pub(super) fn for_role(&self, role: Role) -> Option<Self> {
        let weaker = Role::ALL.into_iter().rev().filter(|weaker| (role..self.role).contains(weaker));
        let shared = weaker.fold(self.shared, |key, weaker| derive(weaker.name(), &key));
        let root = if role == Role::Server { self.root } else { None };
        (role <= self.role).then_some(Self { role, shared, public: self.public, root })
    }

    /// Encodes the keys as a line of a secret file, without a trailing newline.
    pub(super) fn to_line(&self) -> String {
        let keys = self.root.map_or_else(|| [self.shared, self.public].concat(), Vec::from);
        let line = format!("{}{}", prefix(self.role), hexadecimal(&keys));
        format!("{line}-{:08x}", crc32fast::hash(line.as_bytes()))
    }

    /// Parses a line. Returns `None` if it is corrupt.
    pub(super) fn from_line(line: &str) -> Option<Self> {
        let (role, digits) =
            Role::ALL.into_iter().find_map(|role| Some((role, line.strip_prefix(&prefix(role))?)))?;
        let key = |position: usize| {
            let mut key = Key::default();
            for (at, byte) in (position * 64..).step_by(2).zip(&mut key) {
                *byte = u8::from_str_radix(digits.get(at..at + 2)?, 16).ok()?;
            }
            Some(key)
        };
        let keys = match role {
            Role::Server => Self::of_root(key(0)?),
            Role::Admin | Role::Client => Self { role, shared: key(0)?, public: key(1)?, root: None },
        };
        // This checks the length and the checksum.
        (keys.to_line() == line).then_some(keys)
    }

    /// Returns whether `text` contains the prefix of an encoded [line](Self::to_line).
    pub(super) fn appear_in(text: &str) -> bool {
        Role::ALL.into_iter().any(|role| text.contains(&prefix(role)))
    }

    /// Returns the first hex digits of the public key, which identify a secret and are safe to disclose.
    pub(super) fn fingerprint(&self) -> String {
        hexadecimal(&self.public[..4])
    }
}

fn prefix(role: Role) -> String {
    format!("quorate-{}-1-", role.name())
}

fn private_key(root: &Key) -> Key {
    derive("private key", root)
}

/// Derives a key with HKDF. The salt includes `purpose` for domain separation.
fn derive(purpose: &str, input: &[u8]) -> Key {
    #[expect(clippy::expect_used, reason = "this depends only on the build")]
    let mut hash =
        DefaultResolver.resolve_hash(&HashChoice::Blake2s).expect("`Cargo.toml` enables this hash in `snow`");
    let mut key = Key::default();
    hash.hkdf(format!("quorate {purpose}").as_bytes(), input, 1, &mut key, &mut [], &mut []);
    key
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}
