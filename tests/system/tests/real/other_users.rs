//! Tests which users of the machine an unsecured server serves. Only root can act as another user, so the tests that
//! need one do nothing without root.

use std::{
    io,
    net::{Shutdown, TcpListener, TcpStream},
    os::unix::fs::fchown,
    thread,
};

use quorate::{Client, Server, admin::Admin, client::CallError};

use crate::support::*;

const OTHER_USER: u32 = 12_345;

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Runs `action` with an address that forwards to `target`, through sockets that belong to another user.
fn as_other_user(target: &str, action: impl FnOnce(&str)) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let target = target.to_owned();
    let proxy = listener.try_clone().unwrap();
    thread::spawn(move || {
        while let Ok((caller, _)) = proxy.accept() {
            let Ok(server) = TcpStream::connect(&target) else { break };
            fchown(&server, Some(OTHER_USER), None).unwrap();
            forward(caller.try_clone().unwrap(), server.try_clone().unwrap());
            forward(server, caller);
        }
    });
    action(&address);
    rustix::net::shutdown(&listener, rustix::net::Shutdown::Both).unwrap();
}

fn forward(mut from: TcpStream, mut to: TcpStream) {
    thread::spawn(move || {
        let _copied = io::copy(&mut from, &mut to);
        let _closed = to.shutdown(Shutdown::Both);
    });
}

/// The loopback addresses of all kinds that this machine has.
fn loopback_ips() -> Vec<&'static str> {
    let mut ips = vec!["127.0.0.1", "127.9.9.9", "[::1]", "[::ffff:127.0.0.1]"];
    ips.retain(|ip| TcpListener::bind(format!("{ip}:0")).is_ok());
    ips
}

/// Returns the ways to dial `address`: an IPv4 address can also be reached from an IPv6 socket, and the reverse.
fn spellings(address: &str) -> Vec<String> {
    let (ip, port) = address.rsplit_once(':').unwrap();
    let mut ips = loopback_ips();
    ips.retain(|other| *other == ip || (other.contains("127.0.0.1") && ip.contains("127.0.0.1")));
    ips.iter().map(|ip| format!("{ip}:{port}")).collect()
}

#[test]
fn unsecured_server_serves_only_its_own_user() {
    thread::scope(|scope| {
        for ip in loopback_ips() {
            scope.spawn(move || {
                let directory = tempfile::tempdir().unwrap();
                let builder = Server::builder(directory.path()).listen(format!("{ip}:0"));
                let server = start_one(builder.logger(quorate::logging::discard()));
                let address = server.addresses().remove(0).1.unwrap();
                for address in spellings(&address) {
                    Client::<Words>::new([&address]).with_timeout(timeout()).call(add("own")).unwrap();
                    if is_root() {
                        as_other_user(&address, expect_refusal);
                    }
                }
                assert_eq!(server.query(count("other")), Ok(0));
            });
        }
    });
}

fn expect_refusal(address: &str) {
    let client = Client::<Words>::new([address]).with_timeout(SECOND);
    let error = eventually("the client is refused", || {
        let error = client.call(add("other")).unwrap_err();
        matches!(error, CallError::Unauthenticated(_)).then_some(error)
    });
    assert_contains(&error, "a secret");
    assert_contains(&error, "`insecure`");
    Admin::builder([address]).timeout(SECOND).build().status().unwrap_err();
}

#[test]
fn secret_or_insecure_admits_another_user() {
    if !is_root() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let [address] = real_addresses();
    let builder = || Server::builder(directory.path()).listen(&address).logger(log::to_trace());
    let server = start_one(builder().insecure());
    as_other_user(&address, |address| {
        assert_eq!(Client::<Words>::new([address]).with_timeout(timeout()).call(add("other")), Ok(1));
    });
    drop(server);
    let _server = start_one(builder().secret(secret()));
    as_other_user(&address, |address| assert_eq!(client::<Words>(&[address]).call(add("other")), Ok(2)));
}
