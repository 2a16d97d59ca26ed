//! The library is a guest in its user's process: it copes with what the rest of the program does, and leaves nothing behind.

use std::{
    env,
    fs::{self, File},
    iter,
    panic::{self, AssertUnwindSafe},
    process::Command as Process,
    sync::{
        Arc, Barrier,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use quorate::{
    Client, Group, Replicated, Server,
    node::{RefusalReason, StopReason},
    server::ServerError,
    transport::tcp::Secret,
    typed::CallError,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use super::{Command, PATIENCE, Words, add, client, cluster, free_addresses, server_in, wait_until};

/// Runs the calling test again, alone in a process, because it changes or counts what all threads share.
fn in_own_process(test: impl FnOnce()) {
    const CHILD: &str = "QUORATE_TEST_IN_OWN_PROCESS";
    if env::var_os(CHILD).is_some() {
        return test();
    }
    let name = thread::current().name().unwrap().to_owned();
    let mut child = Process::new(env::current_exe().unwrap());
    let output = child.args([&name, "--exact", "--nocapture"]).env(CHILD, "1").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "no test is called {name}");
}

/// Returns a command of which a few fill a segment of the log.
fn large() -> Command {
    add(&"x".repeat(100_000))
}

#[test]
fn a_server_waits_while_another_thread_takes_all_descriptors() {
    in_own_process(|| {
        let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
        let server = server_in(data.path(), &address).start(Words::default()).unwrap();
        setrlimit(Resource::Nofile, Rlimit { current: Some(256), ..getrlimit(Resource::Nofile) }).unwrap();
        let is_stealing = Arc::new(AtomicBool::new(true));
        let goes_on = Arc::clone(&is_stealing);
        let thief = thread::spawn(move || {
            let mut taken = Vec::new();
            while goes_on.load(Ordering::Relaxed) {
                taken.extend(iter::from_fn(|| File::open("/dev/null").ok()));
                thread::sleep(Duration::from_millis(5));
            }
        });

        // The log uses up its reserve, and then refuses commands.
        let (impatient, mut count) = (Group::clone(&server).with_timeout(Duration::from_secs(2)), 0);
        wait_until("the server refuses a command", || match impatient.call(large()) {
            Ok(applied) => {
                count = applied;
                false
            }
            Err(CallError::NotAccepted(refusal)) => refusal.reason == RefusalReason::StorageFull,
            Err(_) => false,
        });
        let conditions = format!("{:?}", server.server_status().conditions);
        assert!(
            conditions.contains("no free file descriptor") && !conditions.contains("disk is"),
            "{conditions}"
        );

        is_stealing.store(false, Ordering::Relaxed);
        thief.join().unwrap();
        wait_until("it accepts commands again", || impatient.call(large()).is_ok_and(|now| now > count));
    });
}

#[test]
fn a_change_of_the_working_directory_changes_nothing() {
    in_own_process(|| {
        let (home, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        env::set_current_dir(&home).unwrap();
        fs::write("secret", "0123456789abcdef").unwrap();
        let [address] = free_addresses();
        let builder = server_in("data".as_ref(), &address).secret_file("secret").unwrap();
        env::set_current_dir(&elsewhere).unwrap();
        let server: Server<Words> = builder.start(Words::default()).unwrap();

        env::set_current_dir("/").unwrap();
        let server = server.with_timeout(PATIENCE);
        // This needs new segments and snapshots.
        (1..=50).for_each(|count| assert_eq!(server.call(large()), Ok(count)));
        server.group("other").start(Words::default()).unwrap().call(add("word")).unwrap();
        env::set_current_dir(&home).unwrap();
        let mut backup = server.admin().backup("backup");
        env::set_current_dir(&elsewhere).unwrap();
        backup.wait(PATIENCE).unwrap();
        assert!(home.path().join("backup").exists() && home.path().join("data/log").exists());

        // The secret is still read from its file.
        let secret = Secret::generate().unwrap();
        fs::write(home.path().join("secret"), secret.expose()).unwrap();
        let client = Client::<Words>::builder([address]).secret(secret).timeout(PATIENCE).connect();
        wait_until("the new secret is accepted", || client.query(Command::Count(String::new())).is_ok());
        assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0);
    });
}

#[test]
fn a_closure_that_waits_for_its_own_group_is_refused() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let server = server_in::<Words>(data.path(), &address).start(Words::default()).unwrap();
    let [own, other] = ["own", "other"].map(|name| server.group(name).start(Words::default()).unwrap());
    let [own, other] = [own, other].map(|group| group.with_timeout(PATIENCE));
    let inner = own.clone();
    let results = own.read(move |_| {
        let refused = [
            inner.call(add("refused")),
            inner.query(Command::Count("refused".to_owned())),
            inner.read(|_| 0),
            inner.wait_until(|_| Some(0)),
        ];
        (refused, inner.call_async(add("sent")).wait(PATIENCE), other.call(add("word")))
    });
    let (refused, sent, of_other) = results.unwrap();
    assert_eq!(refused, [const { Err(CallError::WouldDeadlock { was_sent: false }) }; 4]);
    assert_eq!((sent, of_other), (Err(CallError::WouldDeadlock { was_sent: true }), Ok(1)));
    assert_eq!([own.call(add("refused")), own.call(add("sent"))], [Ok(1), Ok(2)]);
}

#[test]
fn a_closure_does_not_wait_for_the_whole_server() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let server = Arc::new(server_in::<Words>(data.path(), &address).start(Words::default()).unwrap());
    let (inner, path) = (Arc::clone(&server), data.path().join("backup"));
    let results = Group::clone(&server).with_timeout(PATIENCE).read(move |_| {
        let waited = panic::catch_unwind(AssertUnwindSafe(|| inner.wait()));
        (
            inner.group("new").start(Words::default()).err(),
            inner.admin().backup(path).wait(Duration::MAX),
            waited.is_err(),
        )
    });
    let (started, backup, has_panicked) = results.unwrap();
    assert!(
        matches!(started, Some(ServerError::Config(text)) if text.contains("cannot start a group"))
            && has_panicked
    );
    assert!(backup.unwrap_err().to_string().contains("return first"));
}

#[test]
fn a_stop_reports_groups_that_hang() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses());
    let server = server_in::<Words>(data.path(), &address).start(Words::default()).unwrap();
    let (entered, released) = (Arc::new(Barrier::new(31)), Arc::new(Barrier::new(31)));
    let hang = |number| {
        let (entered, released) = (Arc::clone(&entered), Arc::clone(&released));
        let group = server.group(format!("g{number}")).start(Words::default()).unwrap();
        thread::spawn(move || {
            group.with_timeout(PATIENCE).read(move |_| _ = (entered.wait(), released.wait()))
        });
    };
    (0..30).for_each(hang);
    entered.wait();
    // This would take five minutes if each of them got its own ten seconds.
    assert!(matches!(server.stop(), Err(StopReason::Hung(_))));
    released.wait();
}

/// Returns the names of this process's threads, and what its descriptors refer to.
#[cfg(target_os = "linux")]
fn threads_and_descriptors() -> Vec<String> {
    let entries = |directory| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let threads = entries("/proc/self/task").filter_map(|task| fs::read_to_string(task.join("comm")).ok());
    let files =
        entries("/proc/self/fd").filter_map(|file| Some(fs::read_link(file).ok()?.display().to_string()));
    threads.chain(files).collect()
}

#[test]
#[cfg(target_os = "linux")]
fn no_thread_and_no_descriptor_stays_when_everything_is_dropped() {
    in_own_process(|| {
        let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
        let before = threads_and_descriptors();
        let servers = cluster(data.path(), &addresses);
        let groups: Vec<_> = thread::scope(|scope| {
            let open = |server: &Server<Words>| {
                let others = (1..10).map(|number| format!("g{number}"));
                server.group("g0").and(others).start_all(|_| Words::default()).unwrap()
            };
            let opening = servers.each_ref().map(|server| scope.spawn(move || open(server)));
            opening.into_iter().flat_map(|groups| groups.join().unwrap()).collect()
        });
        groups.iter().for_each(|group| _ = group.with_timeout(PATIENCE).call(add("word")).unwrap());
        let client = client(addresses);
        let waiting = (
            client.watch_async(Command::Count("never".to_owned()), &0),
            groups[0].wait_until_async(|_| None::<()>),
        );
        client.with_background_reads().query(Command::Count("word".to_owned())).unwrap();
        client.call(add("word")).unwrap();
        servers[0].admin().backup(data.path().join("backup")).wait(PATIENCE).unwrap();

        drop((waiting, client, groups, servers));
        for _ in 0..300 {
            if threads_and_descriptors() == before {
                break;
            }
            thread::sleep(Duration::from_millis(100));
        }
        assert_eq!(threads_and_descriptors(), before);
    });
}

/// A state whose `clone` panics if it contains `true`. A replica clones its initial state when it starts.
#[derive(Serialize, Deserialize)]
struct Brittle(bool);

impl Clone for Brittle {
    fn clone(&self) -> Self {
        if self.0 { panic::resume_unwind(Box::new("a bug")) } else { Self(false) }
    }
}

impl Replicated for Brittle {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}
}

#[test]
fn the_port_and_the_directory_are_free_after_a_start_that_has_panicked_or_failed() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let start = |state| server_in(data.path(), &address).start(state);
    assert!(panic::catch_unwind(|| start(Brittle(true))).is_err());
    let error = server_in(data.path(), &address).advertise("localhost").start(Brittle(false)).unwrap_err();
    assert!(error.to_string().contains("write it as host:port"), "{error}");
    start(Brittle(false)).unwrap();
}
