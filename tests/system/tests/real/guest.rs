//! Tests that the library tolerates process-wide changes made by the application and leaks no resources.

use std::{env, fs, process::Command as Process, thread};

use quorate::{Client, Server, tcp::Secret};

use crate::support::*;

/// Reruns the calling test in a separate process with its own temporary directory, for tests that change or
/// measure process-wide state.
pub(super) fn in_own_process(test: impl FnOnce()) {
    const CHILD: &str = "QUORATE_TEST_IN_OWN_PROCESS";
    if env::var_os(CHILD).is_some() {
        return test();
    }
    let name = thread::current().name().unwrap().to_owned();
    let mut child = Process::new(env::current_exe().unwrap());
    let temporary = tempfile::tempdir().unwrap();
    child.env(if cfg!(windows) { "TMP" } else { "TMPDIR" }, temporary.path());
    let output =
        child.args([&name, "--exact", "--include-ignored", "--nocapture"]).env(CHILD, "1").output().unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success());
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "no test is called {name}");
}

/// Returns a command large enough that a few of them fill a log segment.
pub(super) fn large() -> Command {
    add(&"x".repeat(6_000))
}

#[test]
fn server_is_unaffected_by_chdir() {
    in_own_process(|| {
        let (home, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        env::set_current_dir(&home).unwrap();
        fs::write("secret", "0123456789abcdef").unwrap();
        let [address] = real_addresses();
        let builder = server_in("data".as_ref(), &address).secret_file("secret").unwrap();
        env::set_current_dir(&elsewhere).unwrap();
        let server: Server<Words> = builder.start(Words::default()).unwrap();

        env::set_current_dir("/").unwrap();
        let server = server.with_timeout(REAL_TIMEOUT);
        // This needs new segments and snapshots.
        (1..=50).for_each(|sent| assert_eq!(server.call(large()), Ok(sent)));
        server.group("other").start(Words::default()).unwrap().call(add("word")).unwrap();
        env::set_current_dir(&home).unwrap();
        let mut backup = server.admin().backup("backup");
        env::set_current_dir(&elsewhere).unwrap();
        backup.wait(REAL_TIMEOUT).unwrap();
        assert!(home.path().join("backup").exists() && home.path().join("data/log").exists());

        // The secret is still read from its file.
        let secret = Secret::generate().unwrap();
        fs::write(home.path().join("secret"), secret.expose()).unwrap();
        let client = Client::<Words>::builder([address]).secret(secret).timeout(REAL_TIMEOUT).build();
        wait_until("the new secret is accepted", || client.query(count("")).is_ok());
        assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0);
    });
}

/// Returns the names of this process's threads, and what its descriptors refer to.
#[cfg(target_os = "linux")]
fn threads_and_descriptors() -> Vec<String> {
    let entries = |directory| fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let threads = entries("/proc/self/task").filter_map(|task| fs::read_to_string(task.join("comm")).ok());
    let files =
        entries("/proc/self/fd").filter_map(|file| Some(fs::read_link(file).ok()?.display().to_string()));
    // Linux may omit a live thread from the directory while another one exits. This count is exact.
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let count = status.lines().find(|line| line.starts_with("Threads:")).unwrap().to_owned();
    threads.chain(files).chain([count]).collect()
}

#[test]
#[cfg(target_os = "linux")]
fn drop_leaks_no_threads_or_file_descriptors() {
    in_own_process(|| {
        let (data, addresses) = (tempfile::tempdir().unwrap(), real_addresses::<3>());
        let before = threads_and_descriptors();
        let builder = |address: &String| {
            server_in(&data.path().join(directory_name(address)), address).cluster(&addresses)
        };
        let servers = start(addresses.each_ref().map(builder)).map(Result::unwrap);
        let groups: Vec<_> = thread::scope(|scope| {
            let open = |server: &Server<Words>| {
                let others = (1..10).map(|number| format!("g{number}"));
                server.group("g0").and(others).start_all(|_| Words::default()).unwrap()
            };
            let opening = servers.each_ref().map(|server| scope.spawn(move || open(server)));
            opening.into_iter().flat_map(|groups| groups.join().unwrap()).collect()
        });
        groups.iter().for_each(|group| _ = group.with_timeout(REAL_TIMEOUT).call(add("word")).unwrap());
        let client = client::<Words>(&addresses);
        let waiting = (client.watch_async(count("never"), &0), groups[0].wait_until_async(|_| None::<()>));
        client.with_background_reads().query(count("word")).unwrap();
        client.call(add("word")).unwrap();
        servers[0].admin().backup(data.path().join("backup")).wait(REAL_TIMEOUT).unwrap();

        drop((waiting, client, groups, servers));
        let start = Instant::now();
        while threads_and_descriptors() != before && start.elapsed() < 30 * SECOND {
            sleep(100 * MILLISECOND);
        }
        assert_eq!(threads_and_descriptors(), before, "after {:?}", start.elapsed());
    });
}
