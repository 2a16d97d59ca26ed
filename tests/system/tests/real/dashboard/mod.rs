//! Tests the dashboard, including access control and resistance to slow clients.

#[cfg(unix)]
mod events;
#[cfg(unix)]
mod groups;
#[cfg(unix)]
mod outages;
#[cfg(unix)]
mod page;
#[cfg(unix)]
mod rendering;
#[cfg(unix)]
mod server_process;

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    path::Path,
};

use quorate::Server;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::*;

/// Bootstraps three servers. Returns them and the address of the first server's dashboard.
fn cluster_with_page(data: &Path) -> ([Server<Words>; 3], SocketAddr) {
    let addresses = real_addresses::<3>();
    let [first, second, third] = addresses
        .each_ref()
        .map(|address| server_in(&data.join(directory_name(address)), address).cluster(&addresses));
    let servers = start([first.dashboard("127.0.0.1:0"), second, third]).map(Result::unwrap);
    let page = servers[0].dashboard_address().unwrap();
    (servers, page)
}

/// A server by itself, which shows the page at `address`.
fn server_with_page(address: &str) -> (TempDir, Server<Words>, SocketAddr) {
    raise_descriptor_limit();
    let data = tempfile::tempdir().unwrap();
    let server = lone_server_in(data.path()).dashboard(address).start(Words::default()).unwrap();
    let page = server.dashboard_address().unwrap();
    (data, server, page)
}

/// Sends a raw request and returns the full response.
fn say(page: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(page).unwrap();
    stream.set_read_timeout(Some(REAL_TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

fn get(page: SocketAddr, path: &str) -> String {
    say(page, &format!("GET {path} HTTP/1.1\r\nHost: {page}\r\n\r\n"))
}

fn view(page: SocketAddr) -> Value {
    let answer = get(page, "/view.json");
    serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[test]
fn dashboard_lists_unreachable_server() {
    let data = tempfile::tempdir().unwrap();
    let (servers, page) = cluster_with_page(data.path());
    servers[0].call(add("a")).unwrap();
    let answering = |view: &Value| ["1", "2", "3"].map(|id| view["servers"][id].is_object());
    wait_until("all servers have answered", || answering(&view(page)) == [true; 3]);
    let has_event = |kind| view(page)["events"].as_array().unwrap().iter().any(|it| it[0]["kind"] == kind);
    wait_until("the events are there", || ["start", "membership", "election"].into_iter().all(has_event));
    assert_eq!(get(page, "/status.json").matches("\"library_version\"").count(), 3);
    assert!(get(page, "/metrics").contains("quorate_running{node="));

    servers[2].stop().unwrap();
    wait_until("the third server is missed", || answering(&view(page)) == [true, true, false]);
    assert!(view(page)["unreachable"]["3"].is_string());
}

#[test]
fn probes_answer_the_checks_of_haproxy_but_pages_need_a_host() {
    let (_data, server, page) = server_with_page("127.0.0.1:0");
    server.call(add("a")).unwrap();
    let status = |line: &str| say(page, &format!("{line} HTTP/1.0\r\n\r\n"))[9..12].to_owned();
    for line in ["OPTIONS /readyz", "GET /readyz", "OPTIONS /livez", "HEAD /livez"] {
        wait_until(line, || status(line) == "200");
    }
    assert_eq!(
        ["GET /", "GET /status.json", "OPTIONS /", "OPTIONS /metrics"].map(status),
        ["400", "400", "405", "405"]
    );
}

#[test]
fn dashboard_waits_briefly_for_its_port() {
    // A child process holds the port like this between `fork` and `exec`.
    let [address] = real_addresses();
    let held = std::net::TcpListener::bind(&address).unwrap();
    let release = spawn(move || {
        sleep(100 * MILLISECOND);
        drop(held);
    });
    assert_eq!(server_with_page(&address).2.to_string(), address);
    release();
}

#[test]
fn restarted_server_does_not_judge_the_cluster_before_it_has_asked() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), real_addresses::<3>());
    let builder = |address: &String| {
        server_in::<Words>(&data.path().join(directory_name(address)), address).cluster(&addresses)
    };
    let [first, _second, _third] = start(addresses.each_ref().map(builder)).map(Result::unwrap);
    drop(first);
    let restarted = start_one(builder(&addresses[0]).dashboard("127.0.0.1:0"));
    wait_until("it has asked the others", || {
        let view = view(restarted.dashboard_address().unwrap());
        assert!(!view["unreachable"].to_string().contains("not been contacted"), "{view}");
        let is_starting = view["is_starting"] == true;
        assert_eq!(view["summary"].to_string().contains("is starting"), is_starting, "{view}");
        !is_starting
    });
}

#[test]
fn dashboard_shows_neither_commands_nor_panic_messages() {
    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Logins;

    impl quorate::Replicated for Logins {
        type Command = String;
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, password: String) {
            // Unlike `panic!`, this bypasses the panic hook, which would print the message.
            std::panic::resume_unwind(Box::new(format!("\"wrong\" {password}\x1b[2J\r")));
        }

        fn query(&self, (): ()) {}
    }

    let (data, log) = (tempfile::tempdir().unwrap(), Log::default());
    let server =
        lone_server_in(data.path()).logger(log.logger()).dashboard("127.0.0.1:0").start(Logins).unwrap();
    let page = server.dashboard_address().unwrap();
    assert!(server.call("hunter2".to_owned()).is_err());
    for path in ["/status.json", "/view.json"] {
        wait_until("the failure is shown", || get(page, path).contains("state_machine_failed"));
        let shown = get(page, path);
        assert!(shown.contains("has stopped applying commands") && !shown.contains("hunter2"), "{shown}");
    }
    assert!(server.admin().status().unwrap().health.problems.concat().contains("hunter2"));
    wait_until("the message is logged, escaped", || log.count(r"hunter2\u001b[2J\u000d") > 0);
}

#[test]
fn follower_restart_logs_no_election_and_log_size_excludes_preallocation() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), real_addresses::<3>());
    let builder = |address: &String| {
        let builder =
            server_in::<Words>(&data.path().join(directory_name(address)), address).cluster(&addresses);
        builder.configure(|config| config.disk.segment_bytes = 1 << 20)
    };
    let mut servers = Vec::from(start(addresses.each_ref().map(builder)).map(Result::unwrap));
    servers[0].call(add("a")).unwrap();
    let follower = (leader(&servers) + 1) % 3;
    drop(servers.remove(follower));
    let restarted = builder(&addresses[follower]).start(Words::default()).unwrap();
    wait_until("it knows the leader", || restarted.server_status().main.leader.is_some());
    let report = restarted.server_status();
    let mut told = report.events.iter().filter(|event| event.text.contains("following leader"));
    assert!(told.all(|event| event.kind == "follow"), "{:?}", report.events);
    assert!(report.log_bytes < 100_000 && report.allocated_bytes >= 1 << 20, "{report:?}");
}

#[test]
#[cfg_attr(windows, ignore = "Windows may defer deleting an open file")]
fn server_without_a_leader_is_live_but_not_ready() {
    let data = tempfile::tempdir().unwrap();
    let (servers, page) = cluster_with_page(data.path());
    let probe = |path: &str| say(page, &format!("GET {path} HTTP/1.1\r\nHost: balancer.example\r\n\r\n"));
    wait_until("it is ready", || probe("/readyz").starts_with("HTTP/1.1 200 "));
    servers[1..].iter().for_each(|server| server.stop().unwrap());
    wait_until("it is not ready", || {
        let answer = probe("/readyz");
        answer.starts_with("HTTP/1.1 503 ") && answer.contains("no_leader")
    });
    wait_until("it is live", || probe("/livez").starts_with("HTTP/1.1 200 "));
    std::fs::remove_dir_all(data.path()).unwrap();
    wait_until("it is not live", || probe("/livez").ends_with("stopped\n"));
}

#[test]
fn dns_rebinding_is_rejected() {
    let (_data, _server, page) = server_with_page("127.0.0.1:0");
    let status = |host: &str| {
        let answer = say(page, &format!("GET /status.json HTTP/1.1\r\nHost: {host}\r\n\r\n"));
        answer.split(' ').nth(1).unwrap().to_owned()
    };
    for host in ["127.0.0.1", "10.1.2.3:8080", "[::1]", "[::1]:8080", "localhost", "LOCALHOST:80"] {
        assert_eq!(status(host), "200", "{host}");
    }
    for host in ["", "evil.example", "evil.example:8080", "127.0.0.1.evil.example", "localhost.evil.example"]
    {
        assert_eq!(status(host), "421", "{host:?}");
    }
}

#[test]
fn only_metrics_and_probes_are_served_under_any_host_name() {
    let (_data, _server, page) = server_with_page("127.0.0.1:0");
    let get = |path: &str| say(page, &format!("GET {path} HTTP/1.1\r\nHost: jobs-1.internal:8080\r\n\r\n"));
    let metrics = get("/metrics");
    assert!(metrics.starts_with("HTTP/1.1 200 ") && metrics.contains("quorate_"), "{metrics}");
    for path in ["/", "/view.json", "/status.json"] {
        assert!(get(path).starts_with("HTTP/1.1 421 "), "{path}");
    }
}

#[test]
fn dashboard_is_read_only() {
    let (_data, _server, page) = server_with_page("127.0.0.1:0");
    for method in ["POST", "PUT", "DELETE", "OPTIONS"] {
        let answer = say(page, &format!("{method} /status.json HTTP/1.1\r\nHost: {page}\r\n\r\n"));
        assert!(answer.starts_with("HTTP/1.1 405 "), "{answer}");
    }
    assert!(get(page, "/../etc/passwd").starts_with("HTTP/1.1 404 "));
    assert!(get(page, "/").contains("\r\nContent-Security-Policy: default-src 'none'; "));
}

#[test]
fn slow_connections_do_not_block_dashboard() {
    let (_data, server, page) = server_with_page("127.0.0.1:0");
    // Exceed the dashboard's connection limit with clients that send only a partial request.
    let slow: Vec<_> = (0..200)
        .map(|_| {
            // macOS and Windows refuse connections while the listen backlog is full.
            let mut stream = eventually("a connection succeeds", || TcpStream::connect(page).ok());
            // The page may have closed the connection already, to make room for the next.
            let _sent = stream.write_all(b"GET / HT");
            stream
        })
        .collect();
    assert!(get(page, "/status.json").starts_with("HTTP/1.1 200 "));
    server.call(add("a")).unwrap();
    let is_closed = |mut stream: &TcpStream| {
        // macOS rejects socket options, such as a read timeout, once the peer has reset the connection.
        stream.set_nonblocking(true).unwrap();
        !matches!(stream.read(&mut [0]), Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
    };
    wait_until("all of them are sent away", || slow.iter().all(is_closed));
}

/// Other systems would show a firewall prompt.
#[cfg(target_os = "linux")]
#[test]
fn public_address_causes_a_warning() {
    let (_data, server, _) = server_with_page("0.0.0.0:0");
    let mut events = server.server_status().events.into_iter();
    assert!(events.any(|event| event.kind == "warning" && event.text.contains("can read the dashboard")));
}
