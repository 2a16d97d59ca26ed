//! Tests clients that exhaust a server's memory, connections or sessions.

use quorate::{
    GroupId,
    internals::{
        Load, Verdict,
        sessions::{SessionCommand, SessionOptions},
    },
};

use super::{costly::*, *};
use crate::support::repeated::proposal;

/// Returns the value in the first line of a server's metrics of clients that contains `name`.
fn metric(server: &Server<Costly>, name: &str) -> usize {
    let page = server.metrics().render();
    let line = page.lines().find(|line| line.starts_with("quorate_client") && line.contains(name)).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

fn held(server: &Server<Costly>) -> usize {
    metric(server, "quorate_client_bytes")
}

/// A server limits the size of the replies as well as the number of requests. Otherwise a few clients that ask for much
/// and read nothing would use up its memory.
#[test]
fn unread_replies_stay_within_memory_budget() {
    simulate(|| {
        let state = Costly::with_size(MIB / 4);
        let (server, modest) = state.serve(|config| config.max_client_bytes = 8 * MIB);
        for load in [Load::Query, Load::Command, Load::Watch, Load::State] {
            let before = state.runs();
            let mut greedy = [ADDRESS; 4].map(connect);
            greedy.iter_mut().for_each(|greedy| send(greedy, load, Cost::ReplyBytes(MIB / 4), 256));
            wait_until("the server holds replies", || held(&server) >= 4 * MIB);
            for _ in 0..5 {
                takes_ms(0..10, || modest.call(Cost::Free).and_then(|_| modest.query(Cost::Free)).unwrap());
                // Each of up to four threads may be encoding one more.
                assert!(held(&server) < 8 * MIB + (1 + 4) * MIB / 4, "{load:?}");
            }
            // The buffers of the sockets take some replies too. A command cannot be refused because of its reply.
            let replies = state.runs() - before;
            assert!(load == Load::Command || replies < 256, "{load:?}: {replies} replies");
            assert!(greedy.iter_mut().any(|greedy| greedy.receive_load().unwrap()), "{load:?}");
            drop(greedy);
            wait_until("all is released", || held(&server) == 0);
        }
    });
}

#[test]
fn forwarding_server_enforces_its_own_budget() {
    simulate(|| {
        let (addresses, state) = (addresses::<2>(), Costly::default());
        let [near, far] = addresses.each_ref().map(|address| server(address).cluster(&addresses));
        let servers =
            start([near.configure(|config| config.max_client_bytes = MIB), far]).map(Result::unwrap);
        let groups = servers.each_ref().map(|server| state.group(server, "far", &addresses[1]));
        groups[0].call(Cost::Free).unwrap();
        let (mut greedy, cost) =
            (connect(&addresses[0]), quorate::state::encode(&Cost::ReplyBytes(MIB / 64)));
        greedy.send_load(groups[0].group_id().unwrap(), Load::Query, &cost.unwrap(), 256).unwrap();
        sleep(SECOND / 2);
        assert!(metric(&servers[0], "rejected") > 0 && metric(&servers[0], "disconnected") == 0);
        assert!((MIB / 2..MIB + MIB / 8).contains(&held(&servers[0])));
        assert!(greedy.receive_load().unwrap());
    });
}

#[test]
fn tiny_budget_still_delivers_all_replies() {
    simulate(|| {
        let (_server, client) = Costly::default().serve(|config| config.max_client_bytes = 1);
        let both = |cost| (client.call_async(cost), client.query_async(cost));
        let mut commands = [Cost::ReplyBytes(40_000); 40].map(both).map(|(mut call, mut query)| {
            let (call, query) = (call.wait(TIMEOUT).unwrap(), query.wait(TIMEOUT).unwrap());
            assert_eq!([call.padding.len(), query.padding.len()], [40_000; 2]);
            call.commands
        });
        commands.sort_unstable();
        assert!(commands.into_iter().eq(2..=41), "each command has taken effect once");
    });
}

#[test]
fn stalled_client_is_disconnected_under_memory_pressure() {
    simulate(|| {
        let (server, modest) = Costly::default().serve(|config| config.max_client_bytes = MIB);
        let _greedy = burst(Load::Query, Cost::ReplyBytes(2 * MIB), 256);
        // A message may take a second. The server checks this four times a second.
        takes_ms(1_000..1_550, || {
            wait_until("the server has closed the connection", || {
                assert_eq!(modest.query(Cost::ReplyBytes(100_000)).unwrap().padding.len(), 100_000);
                metric(&server, "disconnected") > 0
            });
        });
    });
}

#[test]
fn batches_keep_order_and_replies_with_a_small_window_and_small_messages() {
    simulate(|| {
        let (server, client) = Costly::default().serve(|config| {
            (config.raft.max_entry_bytes, config.raft.max_message_bytes) = (MIB / 16, MIB / 16);
            (config.tcp.max_message_bytes, config.max_client_commands) = (MIB / 8, 16);
        });
        let costs = [Cost::ReplyBytes(MIB / 32); 100];
        let calls = costs.map(|cost| client.call_async(cost));
        assert!(calls.into_iter().map(|mut call| call.wait(TIMEOUT).unwrap().commands).eq(2..=101));
        let queries = costs.map(|cost| client.query_async(cost));
        assert!(queries.into_iter().all(|mut query| query.wait(TIMEOUT).unwrap().padding.len() == MIB / 32));
        assert_eq!(metric(&server, "reply_dropped"), 0);
    });
}

/// One connection can open many sessions, and so evict those of all others. There are no quotas, so a client replaces a
/// session that was evicted.
#[test]
fn client_reopens_evicted_session() {
    simulate(|| {
        const SESSIONS_MAX: u64 = 32_768;
        let (server, modest) = Costly::default().serve(|_| {});
        let mut greedy = connect(ADDRESS);
        for round in 0..SESSIONS_MAX / 256 {
            for nonce in 256 * round..256 * (round + 1) {
                let open = SessionCommand::Open { nonce, options: SessionOptions::default() };
                greedy.send(0, &proposal(GroupId::MAIN, &open.encode())).unwrap();
            }
            (0..256).for_each(|_| assert!(greedy.receive_load().unwrap()));
        }
        assert_eq!(modest.call(Cost::Free).unwrap().commands, 2);
        wait_until("the modest client has lost its session, and displaced another", || {
            let usage = server.session_usage();
            usage.is_some_and(|usage| usage.sessions == SESSIONS_MAX && usage.evictions >= 2)
        });
    });
}

#[test]
fn admin_is_served_at_connection_limit() {
    simulate(|| {
        let _running = Costly::default().serve(|config| config.max_clients = Some(12));
        let _greedy = [(); 12].map(|()| {
            let mut connection = burst(Load::Query, Cost::Millis(20), 256);
            connection.receive_load().unwrap();
            connection
        });
        let mut operator = connect(ADDRESS);
        operator.send(0, &[1, 2, 0]).unwrap();
        let (_, verdict) = takes_ms(0..1, || operator.receive().unwrap());
        assert!(matches!(verdict, Verdict::Served(response) if response.starts_with("Value")));
    });
}

/// For a backup, a server reads the copies of the others one after the other.
#[test]
fn download_waits_for_late_reader() {
    simulate(|| {
        let _running = Costly::with_size(MIB).serve(|_| {});
        let mut reader = connect(ADDRESS);
        reader.send(0, &[1, 2, 5]).unwrap();
        sleep(30 * SECOND);
        while reader.receive().unwrap().1 != Verdict::Served("Done".to_owned()) {}
    });
}

#[test]
fn oversized_replies_and_states_return_errors() {
    simulate(|| {
        let ((server, client), cost) =
            (Costly::with_size(17 * MIB).serve(|_| {}), Cost::ReplyBytes(17 * MIB));
        let error = client.call(cost).unwrap_err();
        assert!(matches!(error, CallError::ReplyNotEncoded(_)) && error.may_have_taken_effect(), "{error}");
        let text = error.to_string();
        assert!(text.contains("was applied") && text.contains("max_message_bytes"), "{text}");
        assert_eq!(client.query(Cost::Free).unwrap().commands, 2);
        for read in [client.query(cost), client.watch(cost, &Receipt::default())] {
            let error = read.map(drop).unwrap_err();
            assert!(
                matches!(&error, CallError::ReadFailed(it) if it.contains("max_message_bytes")),
                "{error}"
            );
        }
        let error = client.read(|_| ()).unwrap_err();
        assert!(matches!(&error, CallError::ReadFailed(it) if it.contains("Replicated::query")), "{error}");
        assert_eq!(server.query(cost).unwrap().padding.len(), 17 * MIB, "a local caller needs no message");
    });
}

/// The size limit of a reply is the server's, even if it is higher than the default.
#[test]
fn client_accepts_replies_up_to_server_limit() {
    simulate(|| {
        let (_server, client) = Costly::default().serve(|config| config.tcp.max_message_bytes = 32 * MIB);
        assert_eq!(client.call(Cost::ReplyBytes(17 * MIB)).unwrap().padding.len(), 17 * MIB);
    });
}

/// The follower passes the request for a session on, but answers only when it has applied it.
#[test]
fn client_that_leaves_a_slow_follower_has_one_session() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = Costly::default().cluster(&addresses);
        let leader = leader(&servers);
        let slow = (leader + 1) % 3;
        let _query = servers[slow].query_async(Cost::Millis(3_000));
        sleep(SECOND / 2);
        let client = client::<Costly>(&[&addresses[slow]]);
        takes_ms(200..1_000, || client.call(Cost::Free).unwrap());
        assert_eq!(servers[leader].session_usage().unwrap().sessions, 1);
    });
}

#[test]
fn greedy_reads_do_not_run_while_their_replies_would_be_discarded() {
    simulate(|| {
        let state = Costly::default();
        let (server, modest) = state.serve(|config| config.max_client_bytes = 8 * MIB);
        let _first = burst(Load::Query, Cost::ReplyBytes(12 * MIB), 1);
        wait_until("the budget is used up", || held(&server) > 8 * MIB);
        let _second = burst(Load::Query, Cost::ReplyBytes(MIB / 4), 256);
        sleep(SECOND / 2);
        assert_eq!(modest.query(Cost::Free).unwrap().runs, 2);
    });
}

#[test]
fn abandoned_reads_leave_the_queue_of_the_replica() {
    simulate(|| {
        let (server, _client) = Costly::default().serve(|config| config.node.max_pending_requests = 256);
        let never = [&[4][..], &[0xff; 9], &[1]].concat();
        let reads_of_state_that_wait_for_ever = [&[1, 0, 1, 1, 32][..], &[2; 32], &never, &[0]].concat();
        for _ in 0..20 {
            let mut impatient = [ADDRESS; 30].map(connect);
            impatient.iter_mut().for_each(|it| it.send(0, &reads_of_state_that_wait_for_ever).unwrap());
            sleep(10 * MILLISECOND);
            drop(impatient);
            // The server notices a closed connection when its next pong fails.
            sleep(SECOND);
            assert_eq!(server.status().unwrap().waiting_queries, 0);
            let mut honest = connect(ADDRESS);
            send(&mut honest, Load::Query, Cost::Free, 1);
            assert!(honest.receive_load().unwrap());
        }
        assert_eq!(held(&server), 0);
    });
}
