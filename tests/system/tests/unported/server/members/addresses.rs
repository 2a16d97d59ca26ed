//! Servers that return with their data at other addresses.

use super::*;
use crate::tcp::support::proxy::Proxy;

/// Starts the server that began at `old` at the address `new`, with this list of addresses.
fn moved(data: &Path, old: &str, new: &str, list: &[String]) -> Server<Words> {
    let builder = server_in(&directory(data, old), new);
    let builder = if list.is_empty() { builder } else { builder.cluster(list) };
    builder.start(Words::default()).unwrap().with_timeout(PATIENCE)
}

fn wait_for_table<'a>(servers: impl IntoIterator<Item = &'a Server<Words>>, addresses: &[String]) {
    for server in servers {
        wait_until("the table has the new addresses", || {
            server.addresses().iter().map(|(_, address)| address).eq(addresses)
        });
    }
}

#[test]
fn e21_all_servers_return_at_new_addresses_while_strangers_have_the_old_ones() {
    let (data, old, new) = (tempfile::tempdir().unwrap(), free_addresses::<3>(), free_addresses::<3>());
    let servers = cluster(data.path(), &old);
    let groups = servers.each_ref().map(|server| start_on(server, "orders"));
    assert_eq!((servers[0].call(add("a")).unwrap(), groups[0].call(add("a")).unwrap()), (1, 1));
    drop((groups, servers));
    let other_cluster =
        server_in::<Words>(&data.path().join("other"), &old[0]).start(Words::default()).unwrap();
    let _silent = TcpListener::bind(&old[1]).unwrap();

    let servers = [0, 1, 2].map(|at| moved(data.path(), &old[at], &new[at], &new));
    let _groups = servers.each_ref().map(|server| start_on(server, "orders"));
    let client = client([new[2].clone()]);
    assert_eq!(
        (client.call(add("a")).unwrap(), client.group::<Words>("orders").call(add("a")).unwrap()),
        (2, 2)
    );
    wait_for_table(&servers, &new);
    let status = Admin::builder([&new[1]]).secret(secret()).timeout(PATIENCE).connect().status().unwrap();
    assert!(status.servers.values().map(|server| &server.address).eq(&new) && status.unreachable.is_empty());
    assert_eq!(other_cluster.addresses().len(), 1);
}

#[test]
fn e22_servers_that_rotate_their_addresses_keep_their_ids_and_the_last_one_may_come_later() {
    let (data, old) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    cluster(data.path(), &old)[0].call(add("a")).unwrap();
    let new = [1, 2, 0].map(|at| old[at].clone());
    let [one, two] = [0, 1].map(|at| moved(data.path(), &old[at], &new[at], &[]));
    wait_for_table([&one, &two], &[new[0].clone(), new[1].clone(), String::new()]);
    // This address names n2 now, and n3 is down.
    let refusal = one.admin().remove(&old[2]).wait(PATIENCE).unwrap_err().to_string();
    assert!(refusal.contains("without n2") && refusal.contains("start n3"), "{refusal}");
    let events = [&one, &two].map(|server| server.server_status().events).concat();
    assert!(
        events.iter().all(|it| !it.text.contains("refused a connection")),
        "n2 has called n1 at its own address: {events:?}"
    );
    let status = Admin::builder([&new[0]]).secret(secret()).timeout(PATIENCE).connect().status().unwrap();
    assert!(status.servers.len() == 2 && status.unreachable.keys().eq(&[NodeId(3)]), "{status:?}");

    let three = moved(data.path(), &old[2], &new[2], &[]);
    assert_eq!(three.call(add("a")).unwrap(), 2);
    wait_for_table([&one, &two, &three], &new);
}

/// The server with the list is a read replica, so the voters must learn from it where the others are.
#[test]
fn e21_one_server_with_the_new_list_connects_all_even_after_a_second_move() {
    let (data, [old, between, new]) = (tempfile::tempdir().unwrap(), [(); 3].map(|()| free_addresses::<3>()));
    let servers = cluster(data.path(), &old);
    servers[0].admin().demote(&old[2]).wait(PATIENCE).unwrap();
    drop(servers);
    // These two find each other, but cannot commit anything.
    let minority = [0, 2].map(|at| moved(data.path(), &old[at], &between[at], &between));
    wait_until("they have found each other", || {
        minority[0].server_status().addresses[&NodeId(3)] == between[2]
    });
    drop(minority);

    let servers =
        [0, 1, 2].map(|at| moved(data.path(), &old[at], &new[at], if at == 2 { &new } else { &[] }));
    assert_eq!(servers[0].call(add("a")).unwrap(), 1);
    wait_for_table(&servers, &new);
}

#[test]
fn a_server_that_advertises_the_address_of_a_running_one_does_not_remove_it() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), addresses.first_chunk::<2>().unwrap());
    let wrong = server(data.path(), &addresses[2]).advertise(&addresses[1]).join(&addresses[0]).take_over();
    let error = wrong.start(Words::default()).unwrap_err().to_string();
    assert!(error.contains("n2 is running at"), "{error}");
    wait_for_table(&servers, &addresses[..2]);
}

/// The old address of a server that is down leads to another one, which does not know that.
#[test]
fn the_answer_of_one_server_does_not_count_for_another() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let [one, _two, three] = cluster(data.path(), &addresses);
    drop(three);
    let to_two = Proxy::new(addresses[1].parse().unwrap()).address.to_string();
    let three = server(data.path(), &addresses[2]).advertise(&to_two).start(Words::default()).unwrap();
    wait_until("the address is known", || {
        one.server_status().addresses.values().any(|address| *address == to_two)
    });
    drop(three);
    let refusal = one.admin().remove("n2").wait(PATIENCE).unwrap_err().to_string();
    assert!(refusal.contains("start n3"), "{refusal}");
}
