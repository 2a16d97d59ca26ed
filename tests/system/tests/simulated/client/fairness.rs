//! Tests how long a light client waits behind expensive requests from greedy clients.

use quorate::internals::Load;

use super::{costly::*, *};

const EXPENSIVE: Cost = Cost::Millis(20);

/// Checks that each of ten requests waits for at most `limit` expensive ones, including the one that is running.
#[track_caller]
fn assert_waits_at_most(limit: usize, state: &Costly, modest: &Client<Costly>, load: Load) {
    wait_until("an expensive request has begun", || state.runs() > 0);
    let waits = [(); 10].map(|()| {
        let before = state.runs();
        let reply = if load == Load::Command { modest.call(Cost::Free) } else { modest.query(Cost::Free) };
        reply.unwrap().runs - before + 1
    });
    assert!(waits.iter().all(|wait| *wait <= limit), "{waits:?} is more than {limit}");
}

/// The window holds 64 requests plus half a second's worth (25). A single greedy connection gets four fifths
/// of it. Several together get all of it, plus one request each. The windows are smaller than the node's
/// queues.
fn modest_client_waits_for_one_window(load: Load) {
    for (max_pending, greedy, limit) in [(16_384, 1, 73), (16_384, 8, 90 + 8), (100, 8, 50 + 8)] {
        simulate(|| {
            let state = Costly::default();
            let (_server, modest) = state.serve(|config| config.node.max_pending_requests = max_pending);
            let mut greedy: Vec<_> = (0..greedy).map(|_| connect(ADDRESS)).collect();
            greedy.iter_mut().for_each(|greedy| send(greedy, load, EXPENSIVE, 1_024));
            assert_waits_at_most(limit, &state, &modest, load);
        });
    }
}

#[test]
fn queued_commands_do_not_starve_other_clients() {
    modest_client_waits_for_one_window(Load::Command);
}

#[test]
fn queued_reads_do_not_starve_other_clients() {
    [Load::Query, Load::Watch].into_iter().for_each(modest_client_waits_for_one_window);
}

/// Cheap commands widen the window of a client, which can then fill the log with expensive ones. All other clients wait
/// until those are applied.
///
/// No server can foresee that, so one wait is as long as the cap allows. The credit ends after half a second.
#[test]
fn expensive_burst_after_cheap_commands_causes_bounded_delay() {
    for (cap, idle, limit) in
        [(2_048, Duration::ZERO, 2_048), (256, Duration::ZERO, 256), (2_048, SECOND / 2, 64)]
    {
        simulate(|| {
            let state = Costly::default();
            let (_server, modest) = state.serve(|config| config.max_client_commands = cap);
            let mut greedy = burst(Load::Command, Cost::Free, 4_000);
            (0..4_000).for_each(|_| assert!(greedy.receive_load().unwrap()));
            sleep(idle);
            send(&mut greedy, Load::Command, EXPENSIVE, 4_000);
            wait_until("an expensive command has begun", || state.runs() > 0);
            let waited = modest.with_timeout(60 * SECOND).call(Cost::Free).unwrap().runs;
            assert!(waited <= limit, "{waited} is more than {limit}");
            assert_waits_at_most(73, &state, &modest, Load::Command);
        });
    }
}

/// A burst of expensive reads or commands must neither starve the other clients nor delay the leader's heartbeats.
#[test]
fn main_loop_ticks_during_apply_backlog() {
    simulate(|| {
        let (server, _) = Costly::default().serve(|_| {});
        let ticks = || server.status().unwrap().counters.ticks;
        // The state machine is held up by the first command, and then finds all others at once.
        let costs = [Cost::Millis(200)].into_iter().chain([EXPENSIVE; 40]);
        let (before, calls) = (ticks(), Vec::from_iter(costs.map(|cost| server.call_async(cost))));
        calls.into_iter().for_each(|mut call| drop(call.wait(TIMEOUT).unwrap()));
        assert!((19..=21).contains(&(ticks() - before)), "{} ticks of 50 ms in a second", ticks() - before);
    });
}

/// The commands in the window take five seconds, which is longer than a read waits for a state machine that hangs, or for a leader.
#[test]
fn read_is_answered_behind_a_steady_backlog_of_expensive_commands() {
    simulate(|| {
        let (_server, modest) = Costly::default().serve(|config| {
            // Most of the backlog is not even passed to the applier.
            (config.raft.max_applying_bytes, config.node.request_timeout) = (100, Some(2 * SECOND));
            config.raft.overrides.max_committed_bytes_per_ready = 100;
        });
        let _greedy = [(); 8].map(|()| burst(Load::Command, Cost::Millis(80), 1_024));
        sleep(SECOND);
        takes_ms(5_000..(71 + 8) * 80, || modest.query(Cost::Free).unwrap());
    });
}

/// There are more reads than threads. Those that get a thread later must not wait for the backlog of five seconds once more.
#[test]
fn background_reads_wait_for_backlog_only_once() {
    simulate(|| {
        let server = server(ADDRESS).start(Costly::default()).unwrap();
        // Without a leader, the burst would be refused.
        server.read(|_| ()).unwrap();
        let _greedy = burst(Load::Command, Cost::Millis(90), 2_048);
        sleep(SECOND);
        let reads = [(); 64].map(|()| server.with_background_reads().query_async(Cost::Millis(100)));
        // Sixteen threads need 400 ms for them.
        takes_ms(5_200..5_900, || reads.map(|mut read| read.wait(TIMEOUT).unwrap()));
    });
}
