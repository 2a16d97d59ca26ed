//! Tests [`Client`], with which programs use a cluster without running a server.

use std::{io::Read as _, net::TcpListener};

use quorate::{
    Consistency::{Linearizable, Local, Sequential},
    node::RefusalReason,
    typed::CallError,
};

use super::{raw::accept, *};
use crate::executor::block_on;

#[test]
fn a_client_follows_the_leader_and_does_nothing_twice() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    let client = client(addresses.clone());
    for count in 1..=10 {
        assert_eq!(client.call(add("a")).unwrap(), count);
    }
    // Restart each server while the client sends commands.
    let adding = {
        let client = client.clone();
        thread::spawn(move || (11..=200).for_each(|count| assert_eq!(client.call(add("a")).unwrap(), count)))
    };
    for address in &addresses {
        let is_at_address = |server: &Server<Words>| {
            let id = server.status().unwrap().core.id;
            server.addresses().iter().any(|(node, own)| own == address && *node == id)
        };
        let place = servers.iter().position(is_at_address);
        servers.remove(place.unwrap()).stop().unwrap();
        let again = server(data.path(), address).start(Words::default()).unwrap().with_timeout(PATIENCE);
        again.call(add("b")).unwrap();
        servers.push(again);
    }
    adding.join().unwrap();
    assert_eq!(client.query(Command::Count("a".into())).unwrap(), 200);
    assert_eq!(client.read(|words| words.0["b"]).unwrap(), 3);
    assert!(matches!(client.query(add("a")), Err(CallError::NotReadOnly)));
}

#[test]
fn commands_and_reads_can_be_awaited() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let _server = server(data.path(), &address).start(Words::default()).unwrap();
    let client = client([address]);
    let calls: Vec<_> = (0..500).map(|_| client.call_async(add("a"))).collect();
    let mut counts: Vec<_> = calls.into_iter().map(|call| block_on(call).unwrap()).collect();
    counts.sort_unstable();
    assert_eq!(counts, (1..=500).collect::<Vec<_>>());
    let queries: Vec<_> = (0..500).map(|_| client.query_async(Command::Count("a".into()))).collect();
    assert!(queries.into_iter().all(|query| block_on(query).unwrap() == 500));
}

#[test]
fn a_client_learns_of_servers_that_nobody_has_named_to_it() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    let client = client([addresses[0].clone()]);
    // The client asks for the addresses of the other servers with each call. A server that has just started does not know
    // them yet, so a few calls are necessary.
    for count in 1..=4 {
        assert_eq!(client.call(add("a")).unwrap(), count);
    }
    let named =
        servers.iter().position(|server| server.status().unwrap().core.id == node_at(server, &addresses[0]));
    servers.remove(named.unwrap()).stop().unwrap();
    assert_eq!(client.call(add("a")).unwrap(), 5);
}

#[test]
fn an_idle_client_learns_of_servers_that_were_added_after_its_last_call() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let first = server(data.path(), &addresses[0]).start(Words::default()).unwrap();
    let client = client([addresses[0].clone()]);
    assert_eq!(client.call(add("a")).unwrap(), 1);
    let join = |at: usize| server(data.path(), &addresses[at]).join(&addresses[0]).start(Words::default());
    let _others = [join(1).unwrap(), join(2).unwrap()];
    addresses[1..].iter().for_each(|address| first.admin().promote(address).wait(PATIENCE).unwrap());
    // The server looks for changes four times a second, and a client cannot be asked what it knows.
    thread::sleep(Duration::from_secs(1));
    first.stop().unwrap();
    assert_eq!(client.call(add("a")).unwrap(), 2);
}

/// A server with old data may answer a sequential read only if the client has not seen anything newer.
#[test]
fn a_sequential_read_never_goes_back() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let mut servers = Vec::from(cluster(data.path(), &addresses));
    let new_client =
        |patience| Client::<Words>::builder(addresses.clone()).secret(secret()).timeout(patience).connect();
    let (writer, reader) = (new_client(Duration::from_secs(5)), new_client(PATIENCE));
    let count = |client: &Client<Words>, consistency| {
        client.with_consistency(consistency).query(Command::Count("a".into()))
    };
    // On a busy machine, the first election may take longer than the writer waits.
    servers[0].read(|_| ()).unwrap();
    for written in 1..=20 {
        assert_eq!(writer.call(add("a")).unwrap(), written);
        // A client always sees its own writes, even if a follower answers.
        assert_eq!(count(&writer, Sequential).unwrap(), written);
    }
    assert!(count(&reader, Sequential).unwrap() <= 20);
    assert!(matches!(reader.with_consistency(Local).query(add("a")), Err(CallError::NotReadOnly)));

    servers.remove(0).stop().unwrap();
    assert_eq!(writer.call(add("a")).unwrap(), 21);
    assert_eq!(count(&reader, Linearizable).unwrap(), 21);
    servers.into_iter().for_each(|server| server.stop().unwrap());
    let _alone = server(data.path(), &addresses[0]).start(Words::default()).unwrap();
    let stranger = new_client(PATIENCE);
    for consistency in [Local, Sequential] {
        assert!(count(&stranger, consistency).unwrap() <= 20, "{consistency:?}");
    }
    assert!(count(&reader, Local).unwrap() <= 20);
    assert!(count(&writer, Sequential).is_err());
}

fn node_at(server: &Server<Words>, address: &str) -> quorate::NodeId {
    server.addresses().into_iter().find(|(_, own)| own == address).unwrap().0
}

/// The connections to that server stay open, as if its machine had lost power.
#[test]
fn a_client_leaves_a_server_that_has_fallen_silent() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let _server = Server::open(data.path()).listen(&address).start(Words::default()).unwrap();
    let addresses = [silent.local_addr().unwrap().to_string(), address];
    thread::spawn(move || {
        for caller in silent.incoming() {
            // Accept the client, and never answer its requests.
            let mut caller = caller.unwrap();
            accept(&mut caller);
            thread::spawn(move || drop(caller.read_to_end(&mut Vec::new())));
        }
    });
    let client = Client::<Words>::builder(addresses).timeout(PATIENCE).connect();
    assert_eq!(client.call(add("a")).unwrap(), 1);
    assert_eq!(client.query(Command::Count("a".into())).unwrap(), 1);
}

#[test]
fn a_client_gives_up_in_time_and_says_whether_the_command_may_still_happen() {
    let [address] = free_addresses::<1>();
    let nobody = Client::<Words>::builder([address.clone()]).timeout(Duration::from_millis(200)).connect();
    let calls: [&dyn Fn() -> Result<u64, CallError>; 2] =
        [&|| nobody.call(add("a")), &|| nobody.query(add("a"))];
    for call in calls {
        // On a busy machine, the last attempt may still be under way at the deadline.
        wait_until("the client knows that nobody is there", || {
            let error = call().unwrap_err();
            let is_sure = matches!(&error, CallError::Unreachable(trouble) if trouble.contains(&address));
            assert!(is_sure || error == CallError::TimedOut, "{error}");
            assert_eq!(error.may_have_taken_effect(), !is_sure);
            is_sure
        });
    }

    // This server reads the command, and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent_address = silent.local_addr().unwrap().to_string();
    let (heard, hears) = std::sync::mpsc::channel();
    thread::spawn(move || {
        let mut caller = silent.accept().unwrap().0;
        accept(&mut caller);
        caller.read_exact(&mut [0; 20]).unwrap();
        heard.send(caller).unwrap();
    });
    let client = Client::<Words>::builder([silent_address]).connect();
    let mut call = client.call_async(add("a"));
    let caller = hears.recv_timeout(PATIENCE).unwrap();
    let error = call.wait(Duration::from_millis(10)).unwrap_err();
    assert!(error == CallError::TimedOut && error.may_have_taken_effect(), "{error}");
    drop(caller);
}

#[test]
fn a_read_without_a_majority_tells_what_is_wrong_with_each_server() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [first, second, _third] = cluster(data.path(), &addresses);
    let patient = client(addresses.clone());
    assert_eq!(patient.call(add("a")).unwrap(), 1);
    first.stop().unwrap();
    second.stop().unwrap();
    let hasty = Client::<Words>::builder(addresses.clone())
        .secret(secret())
        .timeout(Duration::from_secs(5))
        .connect();
    let error = hasty.query(Command::Count("a".into())).unwrap_err();
    assert!(matches!(error, CallError::Unreachable(_)), "{error}");
    for address in &addresses {
        assert!(error.to_string().contains(address), "{error}");
    }
}

#[test]
fn a_client_with_another_secret_or_none_is_told_to_set_it() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let _server = server(data.path(), &addresses[0]).start(Words::default()).unwrap();
    let builder = || Client::<Words>::builder(&addresses).timeout(Duration::from_secs(1));
    let other = Secret::from_bytes("fedcba9876543210").unwrap();
    for client in [builder().secret(other).connect(), builder().connect()] {
        // On a busy machine, the first attempts may only find that the server does not answer in time.
        wait_until("the errors name the secret", || {
            let errors = [client.call(add("a")).unwrap_err(), client.read(|_| ()).unwrap_err()];
            errors.iter().all(|it| {
                matches!(it, CallError::Unauthenticated(_)) && it.to_string().contains("secret_file")
            })
        });
    }
}

#[test]
fn a_command_that_is_too_large_is_refused_at_once() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let server = server(data.path(), &address).start(Words::default()).unwrap();
    let client = client([address]);
    for mebibytes in [9, 17] {
        let word = add(&"x".repeat(mebibytes << 20));
        for error in [client.call(&word).unwrap_err(), server.call(&word).unwrap_err()] {
            let is_too_large = |error: &CallError| matches!(error, CallError::NotAccepted(refusal) if matches!(refusal.reason, RefusalReason::TooLarge { .. }));
            assert!(is_too_large(&error), "{error}");
        }
    }
    assert_eq!(client.call(add("a")).unwrap(), 1);
}

#[test]
fn a_state_that_is_too_large_is_not_sent() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let _server = server(data.path(), &address).start(Words::default()).unwrap();
    let client = client([address]);
    for letter in ["a", "b", "c"] {
        client.call(add(&letter.repeat(6 << 20))).unwrap();
    }
    let error = client.read(|words| words.0.len()).unwrap_err();
    assert!(
        matches!(&error, CallError::ReadFailed(reason) if reason.contains("Replicated::query")),
        "{error}"
    );
    assert_eq!(client.query(Command::Count("a".repeat(6 << 20))).unwrap(), 1);
}

/// Has the commands of [`Words`], and another type of replies.
#[derive(Clone, Serialize, Deserialize)]
struct OtherReplies;

impl Replicated for OtherReplies {
    type Command = Command;
    type Reply = String;

    fn apply(&mut self, _command: Command) -> String {
        String::new()
    }
}

#[test]
fn a_reply_of_another_type_is_reported_as_such_and_not_as_a_timeout() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let [server] = cluster(data.path(), &addresses);
    let client = Client::<OtherReplies>::builder(addresses).secret(secret()).timeout(PATIENCE).connect();
    assert_eq!(client.call(add("a")), Err(CallError::TypeMismatch));
    assert_eq!(server.call(add("a")), Ok(2));
}
