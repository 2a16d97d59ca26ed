//! Tests clients without a cluster ID whose addresses may belong to several clusters.

use quorate_simulator::os::net::TcpListener;

use super::*;

#[track_caller]
fn assert_ambiguous(result: Result<u64, CallError>) {
    let error = result.unwrap_err();
    assert_contains(&error, "belong to different clusters");
    assert!(!error.may_have_taken_effect());
}

/// Starts servers whose application has forgotten to call `cluster`.
fn separate<const N: usize>(addresses: &[String; N]) -> [Server<Words>; N] {
    start(addresses.each_ref().map(|address| server(address))).map(Result::unwrap)
}

#[test]
fn servers_without_a_cluster_list_are_rejected_until_they_form_one_cluster() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = separate(&addresses);
        let [one, two, three] = &addresses;
        let writer = client::<Words>(&[one, two, three]);
        let reader = client::<Words>(&[three, two, one]);
        takes_ms(0..100, || assert_ambiguous(writer.call(add("a"))));
        takes_ms(0..100, || assert_ambiguous(reader.query(count("a"))));
        assert_ambiguous(writer.group::<Words>("orders").call(add("a")));
        assert_eq!(writer.cluster_id(), None);
        assert_eq!(servers.each_ref().map(|server| server.query(count("a"))), [Ok(0), Ok(0), Ok(0)]);

        // Follow the advice: keep one cluster, and let the other servers join it.
        drop(servers);
        let _kept = start_one(server(one).join(two));
        assert_contains(&writer.with_timeout(SECOND).call(add("a")).unwrap_err(), "different clusters");
        let _joined = [two, three].map(|address| {
            lose_directory(&directory(address));
            start_one(server(address).join(one))
        });
        assert_eq!(writer.call(add("a")), Ok(1));
        assert_eq!(reader.query(count("a")), Ok(1));
    });
}

#[test]
fn cluster_id_selects_one_of_several_clusters() {
    simulate(|| {
        let addresses = addresses::<2>();
        let [_other, own] = separate(&addresses);
        let client =
            Client::<Words>::builder(&addresses).secret(secret()).cluster_id(own.cluster_id()).build();
        assert_eq!(client.call(add("a")), Ok(1));
        assert_eq!(own.query(count("a")), Ok(1));
    });
}

#[test]
fn clusters_behind_one_name_are_rejected() {
    simulate(|| {
        let _servers = separate(&["127.0.1.1:7000", "127.0.1.2:7000"].map(str::to_owned));
        os().set_dns_record("service", &[1, 2].map(|number| [127, 0, 1, number].into()));
        assert_ambiguous(client::<Words>(&["service:7000"]).call(add("a")));
    });
}

#[test]
fn cluster_of_several_members_is_preferred_to_a_stray_server() {
    simulate(|| {
        let members = addresses::<3>();
        let [stray] = addresses();
        let servers = cluster(&members);
        let _stray = start_one(server(&stray));
        for addresses in [[&stray, &members[0]], [&members[0], &stray]] {
            let client = client::<Words>(&addresses);
            client.call(add("a")).unwrap();
            assert_eq!(client.cluster_id(), Some(servers[0].cluster_id()));
        }
    });
}

#[test]
fn addresses_without_a_cluster_are_no_evidence() {
    simulate(|| {
        let [own, closed, waiting, absent] = addresses();
        let _own = start_one(server(&own));
        let builder = server::<Words>(&waiting).join(&absent);
        let _waiting = spawn(move || builder.start(Words::default()));
        sleep(SECOND);
        let alias = own.replace("127.0.0.1", "localhost");
        let client = client::<Words>(&[&own, &alias, &closed, &waiting]);
        assert_eq!(takes_ms(0..100, || client.call(add("a"))), Ok(1));
    });
}

#[test]
fn silent_addresses_delay_only_the_first_request_to_a_single_server() {
    simulate(|| {
        let [own, silent @ ..] = addresses::<4>();
        let members = addresses::<3>();
        let _listeners = silent.each_ref().map(|address| TcpListener::bind(address).unwrap());
        let with_silent = |first| client::<Words>(&[first, &silent[0], &silent[1], &silent[2]]);

        let server = start_one(server(&own));
        let client = with_silent(&own);
        assert_eq!(takes_ms(0..2_100, || client.call(add("a"))), Ok(1));
        drop(server);
        let _server = start_one(self::server(&own));
        assert_eq!(takes_ms(0..100, || client.query(count("a"))), Ok(1));

        let servers = cluster(&members);
        servers[0].call(add("a")).unwrap();
        let client = with_silent(&members[0]);
        assert_eq!(takes_ms(0..100, || client.call(add("a"))), Ok(2));
    });
}
