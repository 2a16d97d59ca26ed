//! Tests which users of the machine an unsecured server serves. Only root can act as another user, so the tests that
//! need one are ignored by default. `.ci/other-users` runs them.

use std::{
    collections::BTreeMap,
    env,
    io::{self, BufRead as _, BufReader, Read as _},
    net::{Shutdown, TcpListener, TcpStream},
    os::unix::fs::{chroot, fchown},
    process::{self, Stdio},
    thread,
};

use quorate::{Client, Server, TestCluster, admin::Admin, client::CallError};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};

use super::guest::in_own_process;
use crate::support::*;

const OTHER_USER: u32 = 12_345;

/// The ID of `nobody`. In a user namespace, all unmapped users appear under it.
const NOBODY: u32 = 65_534;

/// Runs `action` with an address that forwards to `target`, through sockets that belong to another user.
fn as_other_user(target: &str, action: impl FnOnce(&str)) {
    as_user(OTHER_USER, target, action);
}

fn as_user(user: u32, target: &str, action: impl FnOnce(&str)) {
    assert!(rustix::process::geteuid().is_root(), "this test must run as root");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let target = target.to_owned();
    let proxy = listener.try_clone().unwrap();
    thread::spawn(move || {
        while let Ok((caller, _)) = proxy.accept() {
            let Ok(server) = TcpStream::connect(&target) else { break };
            fchown(&server, Some(user), None).unwrap();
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

/// Calls `check` with each way to dial an unsecured server, on each kind of loopback address.
fn on_unsecured_servers(check: fn(&str)) {
    thread::scope(|scope| {
        for ip in loopback_ips() {
            scope.spawn(move || {
                let directory = tempfile::tempdir().unwrap();
                let builder = Server::builder(directory.path()).listen(format!("{ip}:0"));
                let server = start_one(builder.logger(quorate::logging::discard()));
                let address = server.addresses().remove(0).1.unwrap();
                for address in spellings(&address) {
                    check(&address);
                }
                assert_eq!(server.query(count("other")), Ok(0));
            });
        }
    });
}

fn expect_service(address: &str) {
    Client::<Words>::new([address]).with_timeout(timeout()).call(add("own")).unwrap();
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
fn unsecured_server_serves_its_own_user() {
    on_unsecured_servers(expect_service);
}

#[test]
#[ignore = "needs root: run .ci/other-users"]
fn unsecured_server_serves_only_its_own_user() {
    on_unsecured_servers(|address| as_other_user(address, expect_refusal));
}

#[test]
#[ignore = "needs root: run .ci/other-users"]
fn secret_or_insecure_admits_another_user() {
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

/// Set in the process that a test starts in a sandbox.
const SANDBOX: &str = "QUORATE_TEST_SANDBOX";

/// Runs the rest of its command line as 65534 in a user namespace, with the capability to call `chroot`.
const IN_NAMESPACE: &[&str] = &["unshare", "--map-user=65534", "--map-group=65534", "--keep-caps"];

/// Runs the rest of its command line as the real `nobody`, with the capabilities to call `chroot` and use root's files.
const AS_NOBODY: &[&str] = &[
    "setpriv",
    "--reuid=65534",
    "--inh-caps=+sys_chroot,+dac_override",
    "--ambient-caps=+sys_chroot,+dac_override",
];

/// Runs the current test again through `launcher`. That process calls `prepare`, and starts a default, an `insecure`
/// and a secured server. This process calls `check` with the address of the first, and expects service from the others.
fn in_sandbox(launcher: &[&str], prepare: fn(), check: fn(&str)) {
    if env::var_os(SANDBOX).is_some() {
        prepare();
        return serve_until_stdin_closes();
    }
    let directory = tempfile::tempdir().unwrap();
    let mut command = process::Command::new(launcher[0]);
    command.args(&launcher[1..]).arg(env::current_exe().unwrap());
    command.args([thread::current().name().unwrap(), "--exact", "--ignored", "--nocapture"]);
    command.env(SANDBOX, "1").env("TMPDIR", directory.path());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let line = lines.find(|line| line.starts_with("listening")).expect("the servers did not start");
    let words: Vec<_> = line.split(' ').collect();

    check(words[1]);
    expect_service(words[2]);
    assert_eq!(client::<Words>(&[words[3]]).call(add("own")), Ok(1));
    drop(child.stdin.take());
    assert!(child.wait().unwrap().success());
}

fn serve_until_stdin_closes() {
    let data = tempfile::tempdir().unwrap();
    let builder =
        |name| Server::builder(data.path().join(name)).listen("127.0.0.1:0").logger(log::to_trace());
    let default = start_one(builder("default").logger(quorate::logging::discard()));
    let insecure = start_one(builder("insecure").insecure());
    let secured = start_one(builder("secured").secret(secret()));
    let addresses = [&default, &insecure, &secured].map(|server| server.address().unwrap());
    println!("\nlistening {}", addresses.join(" "));
    io::stdin().read_to_end(&mut Vec::new()).unwrap();
}

/// Confines this process to its temporary directory, which has no `/proc`.
fn hide_proc() {
    let directory = env::temp_dir();
    chroot(&directory).unwrap();
    env::set_current_dir("/").unwrap();
    std::fs::create_dir_all(directory).unwrap();
}

fn expect_working_cluster(cluster: &TestCluster<Words>) {
    assert_eq!(cluster.client().with_timeout(timeout()).call(add("own")), Ok(1));
}

#[test]
#[ignore = "needs root: run .ci/other-users"]
fn server_with_the_overflow_id_serves_only_its_own_process() {
    let prepare = || expect_working_cluster(&TestCluster::start(3, Words::default()).unwrap());
    in_sandbox(IN_NAMESPACE, prepare, |address| as_other_user(address, expect_refusal));
}

#[test]
#[ignore = "needs root: run .ci/other-users"]
fn server_with_the_overflow_id_and_no_netlink_serves_only_its_own_process() {
    let prepare = || {
        disable_netlink();
        expect_working_cluster(&TestCluster::start(3, Words::default()).unwrap());
    };
    in_sandbox(IN_NAMESPACE, prepare, |address| as_other_user(address, expect_refusal));
}

#[test]
#[ignore = "needs root: run .ci/other-users"]
fn server_with_the_overflow_id_and_no_proc_refuses_other_users() {
    let prepare = || {
        hide_proc();
        expect_working_cluster(
            &TestCluster::start_with(3, Words::default(), |builder| builder.insecure()).unwrap(),
        );
    };
    in_sandbox(IN_NAMESPACE, prepare, |address| as_other_user(address, expect_refusal));
}

#[test]
#[ignore = "needs root: run .ci/other-users"]
fn server_of_the_real_nobody_without_proc_serves_only_its_own_user() {
    in_sandbox(AS_NOBODY, hide_proc, |address| {
        as_user(NOBODY, address, expect_service);
        as_other_user(address, expect_refusal);
    });
}

/// Makes netlink sockets unavailable to this thread and the threads that it starts.
fn disable_netlink() {
    let family = libc::AF_NETLINK.try_into().unwrap();
    let is_netlink = SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, family).unwrap();
    let rules = BTreeMap::from([(libc::SYS_socket, vec![SeccompRule::new(vec![is_netlink]).unwrap()])]);
    let fail = SeccompAction::Errno(libc::EAFNOSUPPORT.cast_unsigned());
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, fail, env::consts::ARCH.try_into().unwrap());
    seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
}

#[test]
fn server_without_netlink_serves_its_own_user() {
    in_own_process(|| {
        disable_netlink();
        on_unsecured_servers(expect_service);
    });
}

#[test]
#[ignore = "needs root: run .ci/other-users"]
fn server_without_netlink_serves_only_its_own_user() {
    in_own_process(|| {
        disable_netlink();
        on_unsecured_servers(|address| as_other_user(address, expect_refusal));
    });
}

#[test]
#[ignore = "needs root: run .ci/other-users"]
fn server_that_cannot_look_up_users_warns_once() {
    in_own_process(|| {
        disable_netlink();
        hide_proc();
        let directory = tempfile::tempdir().unwrap();
        let server =
            start_one(Server::builder(directory.path()).listen("127.0.0.1:0").logger(log::to_trace()));
        for _ in 0..3 {
            expect_service(&server.address().unwrap());
        }
        let mut warnings = server.server_status().events;
        warnings.retain(|event| event.text.contains("every user of this machine"));
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert_contains(&warnings[0].text, "a secret");
    });
}
