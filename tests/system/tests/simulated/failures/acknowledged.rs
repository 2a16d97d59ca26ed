//! Tests skips after the servers were killed, and their next build fails to replay a command.

use super::*;

/// Starts the fixed program on the first three servers, in processes that can be killed.
fn start_fixed(site: &Site) -> [Process; 3] {
    let processes = [0, 1, 2].map(|_| Process::current().machine().start_process("server"));
    FIXED_PROCESSES.set(processes.to_vec());
    for (at, process) in processes.iter().enumerate() {
        // A builder uses the files of the process that creates it, and only those become unreachable with a kill.
        let site = Site(site.0.clone());
        process.spawn("main", move || site.builder(at).start(List::default()).unwrap().wait());
    }
    processes
}

#[test]
fn acknowledged_command_cannot_be_skipped_after_a_kill() {
    simulate_with_panics(|| {
        let site = Site(addresses());
        let processes = start_fixed(&site);
        assert_eq!(client::<List>(&site.0[..3]).call(Push(POISON)), Ok(1));
        sleep(SECOND / 4);
        processes.iter().for_each(Process::kill);

        let servers = site.start_all([BUGGY; 3]);
        let index = failure_of(&servers[0]).index;
        assert_rejected(site.skip("main", index), "roll back to the previous application version");
        drop(servers);
        assert_eq!(numbers(&site.start_all([FIXED; 3])[0]), [POISON]);
    });
}

#[test]
fn command_that_never_returned_can_be_skipped_after_a_kill() {
    simulate_with_panics(|| {
        let site = Site(addresses());
        let processes = start_fixed(&site);
        let client = client::<List>(&site.0[..3]);
        assert_eq!(client.call(Push(1)), Ok(1));
        let hold = Hold::new(&POISON.to_string());
        let call = client.call_async(Push(POISON));
        wait_until("all servers apply the command", || hold.calls() == 3);
        sleep(3 * SECOND);
        drop(call);
        processes.iter().for_each(Process::kill);
        drop(hold);

        let servers = site.start_all([BUGGY; 3]);
        site.skip("main", failure_of(&servers[0]).index).wait(TIMEOUT).unwrap();
        assert_eq!(numbers(&servers[0]), [1]);
    });
}
