//! A command that is sent again much later, as by a client that has never received the reply.

use quorate::{
    GroupId, LogIndex, TcpOptions,
    internals::{RawClient, Verdict},
    sessions::{SessionCommand, SessionId, SessionOptions},
};
use serde::de::DeserializeOwned;

use super::*;

/// A command that was applied in a session of its own, which stays open.
pub(super) struct Repeated {
    options: TcpOptions,
    command: SessionCommand,
    response: String,
}

impl Repeated {
    pub(super) fn send(
        addresses: &[String],
        secret: Option<Secret>,
        group: GroupId,
        command: &(impl Serialize + DeserializeOwned),
    ) -> Self {
        let options = TcpOptions { secret, ..TcpOptions::default() };
        let open = SessionCommand::Open { nonce: 7, options: SessionOptions::default() };
        let opened = commit(addresses, &options, group, &open);
        let index =
            opened.split(|c: char| !c.is_ascii_digit()).find_map(|digits| digits.parse().ok()).unwrap();
        let session = SessionId { index: LogIndex(index), nonce: 7 };
        let command = quorate::typed::encode(command).unwrap();
        let command = SessionCommand::Apply { session, sequence: 1, first_outstanding: 1, command };
        let response = commit(addresses, &options, group, &command);
        assert!(response.starts_with("Applied(Applied("), "{response}");
        Self { options, command, response }
    }

    /// Sends the command again, and checks that it gets its first reply.
    pub(super) fn expect_first_reply(&self, addresses: &[String], group: GroupId) {
        assert_eq!(commit(addresses, &self.options, group, &self.command), self.response);
    }
}

/// Returns the request that proposes `command`, as in `docs/wire-format.md`.
pub(super) fn proposal(group: GroupId, command: &SessionCommand) -> Vec<u8> {
    let (mut request, command) = (vec![1, 0, group.0.try_into().unwrap(), 0], command.encode());
    prost::encoding::encode_varint(command.len() as u64, &mut request);
    [&request[..], &command].concat()
}

/// Proposes `command` to each server in turn until it is committed, and returns the response as a text.
fn commit(addresses: &[String], options: &TcpOptions, group: GroupId, command: &SessionCommand) -> String {
    let propose = |address: &String| {
        let mut connection = RawClient::connect(address, options, PATIENCE).ok()?;
        connection.send(0, &proposal(group, command)).ok()?;
        let (_, Verdict::Served(response)) = connection.receive().ok()? else { return None };
        response.starts_with("Applied").then_some(response)
    };
    let mut response = None;
    wait_until("the command is committed", || {
        response = addresses.iter().find_map(propose);
        response.is_some()
    });
    response.unwrap()
}
