//! Tests servers that restart with their data at new addresses.

use quorate::{NodeId, Server};
use quorate_simulator::os::{Process, net::TcpListener};

use crate::support::*;

/// Starts the server that began at `old` at the address `new`, with this list of addresses.
fn moved(old: &str, new: &str, list: &[String]) -> Server<Words> {
    let builder = server_in(&directory(old), new);
    start_one(if list.is_empty() { builder } else { builder.cluster(list) })
}

fn wait_for_table<'a>(servers: impl IntoIterator<Item = &'a Server<Words>>, addresses: &[String]) {
    for server in servers {
        wait_until("it has the new addresses", || {
            let expected = addresses.iter().map(|it| if it.is_empty() { None } else { Some(it) });
            server.addresses().iter().map(|it| it.1.as_ref()).eq(expected)
        });
    }
}

/// All servers come back with their data at new addresses. They must elect a leader before the new addresses are
/// committed, because committing them needs one.
#[test]
fn all_servers_move_while_old_addresses_are_reused() {
    simulate(|| {
        let (old, new) = (addresses::<3>(), addresses::<3>());
        let servers = cluster(&old);
        let groups = servers.each_ref().map(|server| start_on(server, "orders"));
        assert_eq!((servers[0].call(add("a")), groups[0].call(add("a"))), (Ok(1), Ok(1)));
        drop((groups, servers));
        let other_cluster = start_one(server_in("/other".as_ref(), &old[0]));
        let _silent = TcpListener::bind(&old[1]).unwrap();

        let servers = [0, 1, 2].map(|at| moved(&old[at], &new[at], &new));
        let _groups = servers.each_ref().map(|server| start_on(server, "orders"));
        let client = client::<Words>(&new[2..]);
        assert_eq!((client.call(add("a")), client.group::<Words>("orders").call(add("a"))), (Ok(2), Ok(2)));
        wait_for_table(&servers, &new);
        let status = admin(&new[1..2]).status().unwrap();
        assert!(
            status.servers.values().map(|it| it.address.as_ref().unwrap()).eq(&new)
                && status.unreachable.is_empty()
        );
        assert_eq!(other_cluster.addresses().len(), 1);
    });
}

/// Servers that swap their addresses must not be rejected because another one is still listed there, and the response
/// of one must not be taken for that of another.
#[test]
fn servers_that_rotate_their_addresses_keep_their_ids() {
    simulate(|| {
        let old = addresses::<3>();
        cluster(&old)[0].call(add("a")).unwrap();
        let new = [1, 2, 0].map(|at| old[at].clone());
        let [one, two] = [0, 1].map(|at| moved(&old[at], &new[at], &[]));
        wait_for_table([&one, &two], &[new[0].clone(), new[1].clone(), String::new()]);
        // This address names n2 now, and n3 is down.
        let rejection = rejection(one.admin().remove(&old[2]));
        assert!(rejection.contains("without n2") && rejection.contains("start n3"), "{rejection}");
        // n2 must not have called n1 at its own address.
        let events = [&one, &two].map(|server| server.server_status().events).concat();
        assert!(events.iter().all(|it| !it.text.contains("refused a connection")), "{events:?}");
        let status = admin(&new[..1]).status().unwrap();
        assert!(status.servers.len() == 2 && status.unreachable.keys().eq(&[NodeId(3)]), "{status:?}");

        let three = moved(&old[2], &new[2], &[]);
        assert_eq!(three.call(add("a")).unwrap(), 2);
        wait_for_table([&one, &two, &three], &new);
    });
}

/// The server with the list is a read replica, so the voters must learn from it where the others are.
#[test]
fn one_server_with_the_new_list_connects_all_after_a_second_move() {
    simulate(|| {
        let [old, between, new] = [(); 3].map(|()| addresses::<3>());
        cluster(&old)[0].admin().demote(&old[2]).wait(TIMEOUT).unwrap();
        // These two find each other, but cannot commit anything.
        let minority = [0, 2].map(|at| moved(&old[at], &between[at], &between));
        wait_until("they have met", || {
            minority[0].server_status().addresses[&NodeId(3)].as_ref() == Some(&between[2])
        });
        drop(minority);

        let servers = [0, 1, 2].map(|at| moved(&old[at], &new[at], if at == 2 { &new } else { &[] }));
        assert_eq!(servers[0].call(add("a")).unwrap(), 1);
        wait_for_table(&servers, &new);
    });
}

#[test]
fn advertising_the_address_of_a_running_server_does_not_remove_it() {
    simulate(|| {
        let (members, [new]) = (addresses::<2>(), addresses());
        let servers = cluster(&members);
        let error = start_error(server(&new).advertise(&members[1]).join(&members[0]).take_over());
        assert_contains(&error, "n2 is running at");
        wait_for_table(&servers, &members);
    });
}

/// The old address of a server that is down leads to another one, which does not know that.
#[test]
fn response_is_not_attributed_to_wrong_server() {
    simulate(|| {
        let addresses = addresses();
        let [one, _two, three] = cluster(&addresses);
        drop(three);
        let machine = Process::current().machine();
        let to_two = addresses[1].replace(&machine.host().to_string(), &machine.name());
        let three = start_one(server(&addresses[2]).advertise(&to_two));
        wait_until("the address is known", || {
            one.server_status().addresses.values().flatten().any(|it| *it == to_two)
        });
        drop(three);
        assert_contains(&rejection(one.admin().remove("n2")), "start n3");
    });
}
