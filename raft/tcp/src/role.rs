//! The roles that a handshake can establish.

use serde::{Deserialize, Serialize};

/// What the holder of a secret or a certificate may do. The roles are ordered: a greater one may do
/// everything that a smaller one may. The guide (`docs/guide/security.md`) lists the requests of each.
///
/// Without a secret and without TLS, nobody can prove anything, and every caller counts as a
/// [server](Self::Server).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Role {
    /// May send commands to the states of all groups, and read them.
    Client,
    /// May also read the status, change the members, repair groups, and take backups.
    Admin,
    /// May also take part in Raft, and join the cluster.
    Server,
}

impl Role {
    /// All roles, the weakest first.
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
