//! Tests client read consistency and error reporting.

use quorate::{
    Consistency::{Linearizable, Local, Sequential},
    Replicated,
    tcp::Secret,
};
use serde::{Deserialize, Serialize};

use super::*;

/// A server with old data may answer a sequential read only if the client has not seen anything newer.
#[test]
fn sequential_reads_are_monotonic() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [first, second, third] = cluster(&addresses);
        let [writer, reader, stranger] = [(); 3].map(|()| client::<Words>(&addresses));
        let read =
            |client: &Group<Words>, consistency| client.with_consistency(consistency).query(count("a"));
        for written in 1..=20 {
            assert_eq!(writer.call(add("a")), Ok(written));
            // A client always sees its own writes, even if a follower answers.
            assert_eq!(read(&writer, Sequential), Ok(written));
        }
        assert!(read(&reader, Sequential).unwrap() <= 20);

        first.stop().unwrap();
        assert_eq!((writer.call(add("a")), read(&reader, Linearizable)), (Ok(21), Ok(21)));
        drop((second, third));
        let _alone = server(&addresses[0]).start(Words::default()).unwrap();
        for (client, consistency) in [(&stranger, Local), (&stranger, Sequential), (&reader, Local)] {
            assert!(read(client, consistency).unwrap() <= 20, "{consistency:?}");
        }
        takes_ms(5_000..5_001, || read(&writer.with_timeout(5 * SECOND), Sequential).unwrap_err());
    });
}

#[test]
fn unreachable_cluster_is_a_definite_failure() {
    simulate(|| {
        let client = client::<Words>(&[ADDRESS]).with_timeout(SECOND);
        let call = takes_ms(1_000..1_001, || client.call(add("a")).unwrap_err());
        let query = takes_ms(1_000..1_001, || client.query(count("a")).unwrap_err());
        for error in [call, query] {
            assert!(
                matches!(&error, CallError::Unreachable(trouble) if trouble.contains(ADDRESS)),
                "{error}"
            );
            assert!(!error.may_have_taken_effect());
        }
    });
}

#[test]
fn read_without_quorum_reports_each_server() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [first, second, _third] = cluster(&addresses);
        first.call(add("a")).unwrap();
        drop((first, second));
        let client = client::<Words>(&addresses).with_timeout(5 * SECOND);
        let error = takes_ms(5_000..5_001, || client.query(count("a")).unwrap_err());
        assert!(matches!(error, CallError::Unreachable(_)), "{error}");
        assert!(addresses.iter().all(|address| error.to_string().contains(address)), "{error}");
    });
}

#[test]
fn client_that_every_server_refuses_fails_at_once() {
    simulate(|| {
        let addresses = addresses::<3>();
        let _servers = cluster(&addresses);
        let builder = || Client::<Words>::builder(&addresses);
        let other = Secret::from_bytes("fedcba9876543210").unwrap();
        for client in [builder().secret(other).build(), builder().build()] {
            let named = client.group::<Words>("orders");
            takes_ms(0..100, || {
                for result in [client.call(add("a")), client.query(count("a")), named.call(add("a"))] {
                    let error = result.unwrap_err();
                    assert!(matches!(error, CallError::Unauthenticated(_)), "{error}");
                    assert!(addresses.iter().all(|it| error.to_string().contains(it)), "{error}");
                }
            });
        }
    });
}

#[test]
fn refused_client_retries_if_it_has_authenticated_or_another_server_is_down() {
    simulate(|| {
        let restart = |secret| start_one(server(ADDRESS).secret(secret));
        let first = restart(secret());
        let known = client::<Words>(&[ADDRESS]);
        assert_eq!(known.call(add("a")), Ok(1));
        drop(first);

        let rotated = restart(Secret::from_bytes("fedcba9876543210").unwrap());
        let new = client::<Words>(&[ADDRESS, "127.0.0.1:1"]);
        let calls = [known.call_async(add("b")), new.call_async(add("c"))];
        sleep(2 * SECOND);
        drop(rotated);
        let _server = restart(secret());
        assert_eq!(calls.map(|mut call| call.wait(TIMEOUT)), [Ok(1), Ok(1)]);
    });
}

#[test]
fn wrong_or_missing_secret_fails_authentication() {
    simulate(|| {
        let _server = single_server();
        let builder = || Client::<Words>::builder([ADDRESS, "127.0.0.1:1"]).timeout(SECOND);
        let other = Secret::from_bytes("fedcba9876543210").unwrap();
        for client in [builder().secret(other).build(), builder().build()] {
            for error in [client.call(add("a")).unwrap_err(), client.read(|_| ()).unwrap_err()] {
                assert!(matches!(error, CallError::Unauthenticated(_)), "{error}");
                assert!(error.to_string().contains("secret_file"), "{error}");
            }
        }
    });
}

#[test]
fn oversized_command_is_rejected_immediately() {
    simulate(|| {
        let (server, client) = (single_server(), client::<Words>(&[ADDRESS]));
        // The first is too large for an entry of the log, and the second also for a message.
        for word in [9, 17].map(|mebibytes| add(&"x".repeat(mebibytes * MIB))) {
            for error in takes_ms(0..50, || [client.call(&word), server.call(&word)].map(Result::unwrap_err))
            {
                assert!(
                    matches!(rejection_reason(&error), Some(RejectionReason::TooLarge { .. })),
                    "{error}"
                );
            }
        }
        assert_eq!(client.call(add("a")), Ok(1));
    });
}

#[test]
fn oversized_command_error_names_the_limit_that_applies() {
    simulate(|| {
        let (server, client) = (single_server(), client::<Words>(&[ADDRESS]));
        let [too_large_for_entry, too_large_for_message] = [9, 19].map(|size| add(&"x".repeat(size * MIB)));
        let entry_limit = "max_entry_bytes is 8388608";
        assert_contains(&client.call(&too_large_for_entry).unwrap_err(), entry_limit);
        assert_contains(&server.call(&too_large_for_message).unwrap_err(), entry_limit);
        let error = client.call(&too_large_for_message).unwrap_err();
        assert_contains(&error, "tcp.max_message_bytes is 16777216");
        assert_contains(&error, "raft.max_entry_bytes, which is lower");
    });
}

/// Has the commands of [`Words`], and another type of replies.
#[derive(Clone, Serialize, Deserialize)]
struct OtherReplies;

impl Replicated for OtherReplies {
    type Command = Command;
    type Reply = String;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _command: Command) -> String {
        String::new()
    }

    fn query(&self, (): ()) {}
}

#[test]
fn wrong_reply_type_returns_reply_not_decoded() {
    simulate(|| {
        let server = single_server();
        let result = client::<OtherReplies>(&[ADDRESS]).call(add("a"));
        assert!(matches!(result, Err(CallError::ReplyNotDecoded(_))), "{result:?}");
        assert_eq!(server.call(add("a")), Ok(2));
    });
}

#[test]
fn address_without_port_fails_immediately() {
    simulate(|| {
        for address in ["127.0.0.1", "db1", "db1:", "db1:70000", "[::1]", ":7000"] {
            let client = client::<Words>(&[ADDRESS, address]);
            let error = Err(CallError::InvalidAddress(address.into()));
            assert_eq!(takes_ms(0..1, || client.call(add("a"))), error);
            assert_eq!(takes_ms(0..1, || client.query(count("a"))), error);
            let status = takes_ms(0..1, || quorate::Admin::builder([address]).build().status());
            assert!(status.unwrap_err().to_string().contains("host:port"));
        }
    });
}

#[test]
fn dropping_a_pending_cancels_a_command_that_was_not_sent() {
    simulate(|| {
        let (_server, client) = (single_server(), client::<Words>(&[ADDRESS]));
        assert_eq!(client.call(add("first")), Ok(1));
        (0..5_000).for_each(|_| drop(client.call_async(add("dropped"))));
        let kept: Vec<_> = (0..5_000).map(|_| client.call_async(add("kept"))).collect();
        sleep(5 * SECOND);
        assert_eq!([client.query(count("dropped")), client.query(count("kept"))], [Ok(1_024), Ok(5_000)]);
        drop(kept);
    });
}

#[test]
fn full_disk_fails_a_call_only_if_no_server_has_space() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let client = client::<Words>(&ON_MACHINES);
        let large = add(&"x".repeat(3_000));
        client.call(&large).unwrap();
        let fill_disk = |server: &ServerProcess| server.process.machine().disk().set_capacity(Some(0));
        let leader = servers.iter().find(|server| server.run(leads)).unwrap();
        fill_disk(leader);
        for count in 2..150 {
            assert_eq!(client.call(&large), Ok(count));
        }
        assert!(!leader.run(leads));

        for server in &servers {
            fill_disk(server);
        }
        let error = (0..1_000).find_map(|_| block_on(client.call_async(&large)).err()).unwrap();
        assert_eq!(rejection_reason(&error), Some(RejectionReason::StorageFull), "{error}");
    });
}
