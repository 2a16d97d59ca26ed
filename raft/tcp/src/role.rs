//! The roles that a handshake can establish.

use serde::{Deserialize, Serialize};

/// The permissions granted by a secret or certificate. Roles are ordered: each includes all permissions of
/// the lower ones. The guide (`docs/guide/security.md`) lists the requests allowed for each role.
///
/// Without a secret or TLS there is no authentication, and every caller is treated as a
/// [server](Self::Server).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Role {
    /// May send commands and reads to any group.
    Client,
    /// May also read the status, change the membership, repair groups and take backups.
    Admin,
    /// May also take part in Raft, and join the cluster.
    Server,
}

impl Role {
    /// All roles, from least to most privileged.
    pub const ALL: [Self; 3] = [Self::Client, Self::Admin, Self::Server];

    /// Returns `client`, `admin` or `server`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Admin => "admin",
            Self::Server => "server",
        }
    }

    /// Describes the secret and the certificate that prove this role, for error messages.
    pub const fn credential(self) -> &'static str {
        match self {
            Self::Client => "a client's secret or certificate",
            Self::Admin => {
                "an admin's secret (`quorate secret derive --role admin`), or a certificate for `admin.quorate`"
            }
            Self::Server => "the cluster's secret, or a certificate for `server.quorate`",
        }
    }
}
