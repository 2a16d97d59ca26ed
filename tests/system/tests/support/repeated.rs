//! Retries a command much later, like a client that never received the reply.

use quorate::{
    GroupId,
    consensus::LogIndex,
    internals::{
        RawClient, Verdict,
        sessions::{SessionCommand, SessionId, SessionOptions},
    },
    tcp::{Secret, TcpOptions},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{eventually, timeout};

/// A command that was applied in a session of its own, which stays open.
pub(crate) struct Repeated {
    options: TcpOptions,
    command: SessionCommand,
    response: String,
}

impl Repeated {
    pub(crate) fn send(
        addresses: &[String],
        secret: Option<Secret>,
        group: GroupId,
        command: &(impl Serialize + DeserializeOwned),
    ) -> Self {
        let options = TcpOptions { secret, ..TcpOptions::default() };
        let open = SessionCommand::Open { nonce: 7, options: SessionOptions::default() };
        let opened = commit(addresses, &options, group, &open.encode());
        let index =
            opened.split(|c: char| !c.is_ascii_digit()).find_map(|digits| digits.parse().ok()).unwrap();
        let session = SessionId { index: LogIndex(index), nonce: 7 };
        let command = quorate::state::encode(command).unwrap();
        let command =
            SessionCommand::Apply { session, sequence: 1, first_outstanding: 1, is_ordered: false, command };
        let response = commit(addresses, &options, group, &command.encode());
        assert!(response.starts_with("Applied([Some(Applied("), "{response}");
        Self { options, command, response }
    }

    /// Sends the command again, and checks that it gets its first reply.
    pub(crate) fn expect_first_reply(&self, addresses: &[String], group: GroupId) {
        assert_eq!(commit(addresses, &self.options, group, &self.command.encode()), self.response);
    }
}

/// Returns the request that proposes `command`, as in `docs/wire-format.md`.
pub(crate) fn proposal(group: GroupId, command: &[u8]) -> Vec<u8> {
    let mut request = vec![1, 0, group.0.try_into().unwrap(), 0, 1];
    let mut length = command.len();
    while length >= 0x80 {
        request.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    request.push(length.to_le_bytes()[0]);
    [&request[..], command].concat()
}

/// Proposes `command` to each server in turn until it is committed, and returns the response as a text.
pub(crate) fn commit(addresses: &[String], options: &TcpOptions, group: GroupId, command: &[u8]) -> String {
    let propose = |address: &String| {
        let mut connection = RawClient::connect(address, options, timeout()).ok()?;
        connection.send(0, &proposal(group, command)).ok()?;
        let (_, Verdict::Served(response)) = connection.receive().ok()? else {
            return None;
        };
        response.starts_with("Applied([Some").then_some(response)
    };
    eventually("the command is committed", || addresses.iter().find_map(propose))
}
