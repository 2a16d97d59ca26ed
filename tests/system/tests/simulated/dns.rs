//! Tests hostname resolution and malformed addresses.

use std::net::IpAddr;

use quorate::client::CallError;

use crate::support::*;

const SERVICE: &str = "service:7000";

fn set_service(machines: &[u8]) {
    let hosts: Vec<IpAddr> = machines.iter().map(|number| [10, 0, 0, *number].into()).collect();
    os().set_dns_record("service", &hosts);
}

#[test]
fn server_joins_by_a_name_that_resolves_to_itself_first() {
    simulate(|| {
        let _servers = cluster_on_machines::<Words>(|builder| builder);
        set_service(&[4]);
        let joining = start_on_machine::<Words>(&machine(4), |builder| builder.join(SERVICE));
        sleep(SECOND);
        set_service(&[4, 1, 2, 3]);
        let joined = joining.join().unwrap().unwrap();
        assert_eq!(joined.run(|server| server.call(add("a"))), Ok(1));
    });
}

#[test]
fn client_and_admin_try_all_servers_behind_a_name() {
    simulate(|| {
        let _servers = cluster_on_machines::<Words>(|builder| builder);
        let _no_member = start_on_machine::<Words>(&machine(4), |builder| builder.join("10.0.0.9:7000"));
        sleep(SECOND);
        set_service(&[4, 1, 2, 3]);
        assert_eq!(client::<Words>(&[SERVICE]).call(add("a")), Ok(1));
        assert_eq!(admin(&[SERVICE]).status().unwrap().servers.len(), 3);
    });
}

#[test]
fn servers_that_have_all_moved_find_each_other_by_one_name() {
    simulate(|| {
        let old = ["127.0.0.1:7000", "127.0.0.2:7000", "127.0.0.3:7000"].map(String::from);
        cluster(&old)[0].call(add("a")).unwrap();
        // The first address accepts connections, but is of no help.
        let _other_cluster = start_one(server("127.0.1.9:7000"));
        os().set_dns_record("service", &[9, 0, 1, 2].map(|number| IpAddr::from([127, 0, 1, number])));
        let moved = [0, 1, 2].map(|at| {
            start_one(server_in(&directory(&old[at]), &format!("127.0.1.{at}:7000")).join(SERVICE))
        });
        assert_eq!(moved[0].call(add("a")), Ok(2));
    });
}

#[test]
fn hostname_resolving_to_loopback_is_diagnosed() {
    simulate(|| {
        os().set_dns_record("host1", &[[127, 0, 1, 1].into()]);
        let log = Log::default();
        let error =
            start_error(server("host1:7001").cluster(["host1:7001", "host2:7001"]).logger(log.logger()));
        assert_contains(&error, "loopback address 127.0.1.1:7001");
        assert_contains(&error, r#"`listen("0.0.0.0:7001")` with `advertise("host1:7001")`"#);
        assert!(log.count("loopback address") > 0);
        assert_eq!(log.count("same list"), 0);
    });
}

#[test]
fn malformed_addresses_are_rejected_at_once() {
    simulate(|| {
        let [new, used] = addresses();
        drop(start_one(server(&used)));
        for wrong in
            ["http://h:1", " h:1", "h:1\n", "a:1,b:1", "a:1 b:1", "user@h:1", "::1:1", "h:+1", "h:1/"]
        {
            let builders = [
                server(&new).listen(wrong).advertise(&new),
                server(&new).advertise(wrong),
                server(&new).join(wrong),
                server(&new).cluster([&new, wrong]),
                server(&used).join(wrong),
            ];
            let begin = Instant::now();
            for builder in builders {
                assert_contains(&start_error(builder), "expected a single host:port");
            }
            assert_eq!(
                client::<Words>(&[wrong]).call(add("a")),
                Err(CallError::InvalidAddress(wrong.into()))
            );
            assert_contains(&admin(&[wrong]).status().unwrap_err(), "expected a single host:port");
            assert!(begin.elapsed() < 100 * MILLISECOND);
        }
    });
}
