//! A command that is sent again much later, as by a client that has never received the reply.

use quorate::{
    GroupId,
    consensus::LogIndex,
    internals::{
        RawClient, Verdict,
        sessions::{SessionCommand, SessionId, SessionOptions},
    },
    transport::tcp::TcpOptions,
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
        let opened = commit(addresses, &options, group, &open.encode());
        let index =
            opened.split(|c: char| !c.is_ascii_digit()).find_map(|digits| digits.parse().ok()).unwrap();
        let session = SessionId { index: LogIndex(index), nonce: 7 };
        let command = quorate::typed::encode(command).unwrap();
        let command = SessionCommand::Apply { session, sequence: 1, first_outstanding: 1, command };
        let response = commit(addresses, &options, group, &command.encode());
        assert!(response.starts_with("Applied([Some(Applied("), "{response}");
        Self { options, command, response }
    }

    /// Sends the command again, and checks that it gets its first reply.
    pub(super) fn expect_first_reply(&self, addresses: &[String], group: GroupId) {
        assert_eq!(commit(addresses, &self.options, group, &self.command.encode()), self.response);
    }
}

/// Returns the request that proposes `command`, as in `docs/wire-format.md`.
pub(super) fn proposal(group: GroupId, command: &[u8]) -> Vec<u8> {
    let mut request = vec![1, 0, group.0.try_into().unwrap(), 0, 1];
    prost::encoding::encode_varint(command.len() as u64, &mut request);
    [&request[..], command].concat()
}

/// Proposes `command` to each server in turn until it is committed, and returns the response as a text.
fn commit(addresses: &[String], options: &TcpOptions, group: GroupId, command: &[u8]) -> String {
    let propose = |address: &String| {
        let mut connection = RawClient::connect(address, options, PATIENCE).ok()?;
        connection.send(0, &proposal(group, command)).ok()?;
        let (_, Verdict::Served(response)) = connection.receive().ok()? else { return None };
        response.starts_with("Applied([Some").then_some(response)
    };
    let mut response = None;
    wait_until("the command is committed", || {
        response = addresses.iter().find_map(propose);
        response.is_some()
    });
    response.unwrap()
}

#[test]
fn a_timestamp_that_a_client_has_written_ends_no_session() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let _servers = cluster(data.path(), &addresses);
    let repeated = Repeated::send(&addresses, Some(secret()), GroupId::MAIN, &add("a"));
    let mut forged = SessionCommand::Plain(quorate::typed::encode(&add("b")).unwrap()).encode().to_vec();
    // One of the two servers forwards the command to the leader. The timestamp has a term, and milliseconds.
    for (address, term) in addresses.chunks(1).zip(100_u64..) {
        forged[1..17].copy_from_slice(&[term, 365 * 86_400_000].map(u64::to_le_bytes).concat());
        commit(address, &repeated.options, GroupId::MAIN, &forged);
        repeated.expect_first_reply(&addresses, GroupId::MAIN);
    }
}
