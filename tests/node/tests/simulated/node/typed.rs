//! Tests nodes that replicate an application-defined type, including mixed versions.

use quorate_node::{Consistency, RequestError};
use quorate_simulated_os::os::channel::unbounded;
use quorate_typed::{EncodingError, QueryTyped as _, Replicated, Typed, decode_command, encode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{wakeups::LONG_TICK, *};

/// The next version of [`Words`], which has one more command.
#[derive(Clone, Default, Serialize, Deserialize)]
struct NewWords(Words);

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Add(String),
    Panic,
    Clear,
}

impl Replicated for NewWords {
    type Command = NewCommand;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: NewCommand) -> u64 {
        match command {
            NewCommand::Add(word) => self.0.apply(add(&word)),
            NewCommand::Panic => self.0.apply(Command::Panic),
            NewCommand::Clear => {
                self.0.counts.clear();
                0
            }
        }
    }

    fn query(&self, (): ()) {}
}

fn launch<R: Replicated + Default>(nodes: &Nodes, id: NodeId) -> Node<Typed<R>> {
    nodes.launch(id, Typed::<R>::default())
}

fn elect<R: Replicated>(node: &Node<Typed<R>>) {
    node.handle().campaign();
    sleep(TICK);
}

fn launch_all(nodes: &Nodes) -> [Node<Typed<Words>>; 3] {
    let all = [N1, N2, N3].map(|id| launch(nodes, id));
    elect(&all[0]);
    all
}

fn call<R: Replicated>(node: &Node<Typed<R>>, command: &R::Command) -> Outcome<R::Reply> {
    outcome(node.handle().propose(encode(command).unwrap()))
}

fn read<R: Replicated>(node: &Node<Typed<R>>, consistency: Consistency) -> R {
    let (sender, state) = unbounded();
    drop(node.handle().query_at(Box::new(move |state: &R| drop(sender.send(state.clone()))), consistency));
    state.recv_timeout(TIMEOUT).unwrap()
}

#[test]
fn typed_commands_and_reads_work_on_every_node() {
    simulate(|| {
        for (node, count) in launch_all(&Nodes::new(3)).iter().zip(1..) {
            assert_eq!(call(node, &add("a")), Outcome::Applied(count));
            for consistency in [Consistency::Linearizable, Consistency::Local] {
                assert_eq!(read(node, consistency).counts["a"], count);
            }
        }
    });
}

/// Answers a query with the element at that index, which may be `None`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Slots([Option<u8>; 1]);

impl Replicated for Slots {
    type Command = u8;
    type Reply = ();
    type Query = usize;
    type Answer = Option<u8>;

    fn apply(&mut self, value: u8) {
        self.0[0] = Some(value);
    }

    fn query(&self, index: usize) -> Option<u8> {
        self.0[index]
    }
}

#[test]
fn typed_query_that_panics_is_rejected_and_an_empty_answer_is_not() {
    simulate_with_panics(|| {
        let node = launch::<Slots>(&Nodes::new(1), N1);
        let query = |index| node.handle().query_and_wait(index, TIMEOUT);
        let Err(RequestError::Rejected(rejection)) = query(1) else { panic!("the query was not rejected") };
        assert_eq!(rejection.reason, RejectionReason::QueryPanicked);
        assert!(!rejection.reason.is_retryable());
        assert_eq!(query(0), Ok(None));
    });
}

#[test]
fn command_whose_wait_times_out_is_unknown_and_takes_effect() {
    simulate(|| {
        let node = launch::<Slots>(&Nodes::new(1), N1);
        let result = node.handle().propose(encode(&7_u8).unwrap()).wait_result(Duration::ZERO);
        assert_eq!(result, Err(RequestError::Unknown(UnknownReason::StillPending)));
        sleep(SECOND);
        assert_eq!(node.handle().query_and_wait(0, TIMEOUT), Ok(Some(7)));
    });
}

#[test]
fn query_that_panics_does_not_stop_the_node() {
    simulate_with_panics(|| {
        let all = launch_all(&Nodes::new(3));
        call(&all[0], &add("a")).applied().unwrap();
        let query = all[0].handle().query_at(Box::new(|_| panic!("it was told to")), Consistency::Local);
        assert_eq!(outcome(query), Outcome::Applied(()));
        assert_eq!(read(&all[0], Consistency::Local).counts["a"], 1);
    });
}

/// Stores each document 28 levels below the root of the state.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Documents(Value);

fn nest(value: Value, levels: usize) -> Value {
    (0..levels).fold(value, |value, _| Value::Array(vec![value]))
}

impl Replicated for Documents {
    type Command = Value;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, document: Value) {
        self.0 = nest(document, 28);
    }

    fn query(&self, (): ()) {}
}

#[test]
fn deepest_command_leaves_room_for_wrapping_in_the_state() {
    simulate(|| {
        let nodes = Nodes::new(1);
        let node = launch::<Documents>(&nodes, N1);
        elect(&node);
        assert_eq!(call(&node, &nest(Value::Null, 100)), Outcome::Applied(()));
        let too_deep = nest(Value::Null, 101);
        let rejected = call(&node, &too_deep);
        assert!(matches!(rejected, Outcome::Rejected(it) if it.reason == RejectionReason::UnknownCommand));
        encode(&read(&node, Consistency::Linearizable)).unwrap();
        // The lower limit does not apply to a command that is already in a log.
        assert_eq!(decode_command(&encode(&too_deep).unwrap()), Ok(too_deep));
    });
}

/// Has the same encoding as [`Documents`], but knows fewer commands.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Points(Value);

#[derive(Serialize, Deserialize)]
struct Point {
    x: u8,
}

impl Replicated for Points {
    type Command = Point;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _point: Point) {}

    fn query(&self, (): ()) {}
}

#[test]
fn leader_rejects_an_unknown_field_that_the_follower_knows() {
    simulate(|| {
        let nodes = Nodes::new(2);
        let leader = launch::<Points>(&nodes, N1);
        let newer = launch::<Documents>(&nodes, N2);
        elect(&leader);
        assert_eq!(call(&newer, &json!({ "x": 1, "y": null })), Outcome::Applied(()));
        let rejected = call(&newer, &json!({ "x": 1, "y": 2 }));
        assert_eq!(rejection_reason(&rejected), Some(RejectionReason::RejectedByLeader));
    });
}

#[test]
fn state_survives_snapshots_and_restarts() {
    simulate(|| {
        let mut nodes = Nodes::new(3);
        nodes.options = Options { compact_after_bytes: 500, catch_up_log_bytes: 0, ..Options::default() };
        let [one, two, three] = launch_all(&nodes);
        let mut expected = Words::default();
        let mut fill = |count| {
            for command in (0..count).map(|number| add(&format!("word {number}"))) {
                assert_eq!(call(&one, &command), Outcome::Applied(expected.apply(command)));
            }
        };
        fill(20);
        three.stop().unwrap();
        // Node 3 misses so much that the others no longer have it in their logs.
        fill(80);
        let three = launch::<Words>(&nodes, N3);
        assert_eq!(read(&three, Consistency::Linearizable).counts, expected.counts);
        wait_until("it has restored a snapshot", || three.handle().status().counters.snapshots_restored > 0);

        [one, two, three].into_iter().for_each(|node| node.stop().unwrap());
        for node in &launch_all(&nodes) {
            assert_eq!(read(node, Consistency::Linearizable).counts, expected.counts);
        }
    });
}

#[test]
fn leader_rejects_unknown_commands_from_clients_and_followers() {
    simulate(|| {
        let nodes = Nodes::new(3);
        let ([leader, third], newer) =
            ([N1, N3].map(|id| launch::<Words>(&nodes, id)), launch::<NewWords>(&nodes, N2));
        elect(&leader);
        assert_eq!(call(&leader, &add("a")), Outcome::Applied(1));

        let clear = encode(&NewCommand::Clear).unwrap();
        let alone = outcome(leader.handle().propose(clear.clone()));
        let together = outcome(leader.handle().propose_all([encode(&add("a")).unwrap(), clear]));
        assert_eq!(
            [rejection_reason(&alone), rejection_reason(&together)],
            [Some(RejectionReason::UnknownCommand); 2]
        );
        assert_eq!(
            rejection_reason(&call(&newer, &NewCommand::Clear)),
            Some(RejectionReason::RejectedByLeader)
        );

        assert_eq!(call(&leader, &add("a")), Outcome::Applied(2), "only what is known was applied");
        assert!(leader.handle().stop_reason().is_none() && third.handle().stop_reason().is_none());
    });
}

#[test]
fn unknown_committed_command_stops_node_until_upgrade() {
    simulate(|| {
        let nodes = Nodes::new(3);
        let ([leader, _second], older) =
            ([N1, N2].map(|id| launch::<NewWords>(&nodes, id)), launch::<Words>(&nodes, N3));
        elect(&leader);
        call(&leader, &NewCommand::Add("a".into())).applied().unwrap();
        assert_eq!(read(&older, Consistency::Linearizable).counts["a"], 1);
        assert_eq!(call(&leader, &NewCommand::Clear), Outcome::Applied(0));
        assert_eq!(call(&leader, &NewCommand::Add("b".into())), Outcome::Applied(1));

        let reason = eventually("the older node stops", || older.handle().stop_reason());
        assert!(matches!(reason, StopReason::UnknownCommand { .. }), "{reason}");
        assert!(older.stop().is_err());

        let updated = launch::<NewWords>(&nodes, N3);
        assert!(read(&updated, Consistency::Linearizable).0.counts.keys().eq(["b"]));
    });
}

#[test]
fn command_that_does_not_round_trip_is_rejected() {
    /// A small `Long` would be decoded as a `Short`.
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Ambiguous {
        Short(u8),
        Long(u64),
    }

    assert!(matches!(encode(&Some(Ambiguous::Long(1))), Err(EncodingError::RoundTripMismatch(_))));
}

/// Has a lease of ten seconds from its last command on. It replies whether the lease is held.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
struct Lease<const VERSION: u32 = 1> {
    now: Duration,
    end: Duration,
    epochs: Vec<u64>,
}

impl<const VERSION: u32> Replicated for Lease<VERSION> {
    type Command = ();
    type Reply = bool;
    type Query = ();
    type Answer = bool;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, (): ()) -> bool {
        self.end = self.now + 10 * SECOND;
        true
    }

    fn query(&self, (): ()) -> bool {
        self.now < self.end
    }

    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        (self.now < self.end).then(|| self.end - self.now)
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.epochs.push(epoch);
    }
}

#[test]
fn time_and_epoch_are_replicated_and_survive_snapshot() {
    simulate(|| {
        let mut nodes = Nodes::new(3);
        nodes.options.epoch = 7;
        let [one, two, three] = [N1, N2, N3].map(|id| launch::<Lease>(&nodes, id));
        elect(&one);
        sleep(3 * SECOND);
        call(&three, &()).into_result().unwrap();
        outcome(three.handle().snapshot()).into_result().unwrap();
        drop(three);
        let three = launch::<Lease>(&nodes, N3);
        for (time, is_held) in [(9500, true), (700, false)] {
            sleep(time * MILLISECOND);
            let answer = outcome(three.handle().query_typed((), Consistency::Linearizable));
            assert_eq!(answer, Outcome::Applied(Some(is_held)));
        }
        let state = read(&three, Consistency::Linearizable);
        assert_eq!(state, read(&two, Consistency::Linearizable));
        assert_eq!(state.epochs, [7]);
    });
}

#[test]
fn imported_epoch_begins_with_the_first_command_of_any_leader() {
    for is_led_by_joiner in [false, true] {
        simulate(|| {
            let [first, second, _] = imports::NEW;
            let old = launch::<Lease>(&Nodes::new(1), N1);
            call(&old, &()).into_result().unwrap();
            // Without a pending deadline, a new leader writes no timestamp at first.
            sleep(11 * SECOND);
            let export = outcome(old.handle().export(Consistency::Linearizable)).into_result().unwrap();
            let mut nodes = imports::import_with_epoch(export, 7);
            nodes.add_storage(second, MemStorage::new());
            let [first, second] = [first, second].map(|id| launch::<Lease>(&nodes, id));
            if is_led_by_joiner {
                let id = second.handle().status().core.id;
                elect(&first);
                first.handle().add_voter(id, TIMEOUT).into_result().unwrap();
                outcome(first.handle().transfer_leader(id)).into_result().unwrap();
            }
            call(&first, &()).into_result().unwrap();
            assert_eq!(read(&first, Consistency::Linearizable).epochs, [0, 7]);
        });
    }
}

#[test]
fn versioned_state_machine_is_rejected() {
    simulate(|| {
        let state = Typed::<Lease<2>>::default();
        let transport = MemNetwork::new().transport(N1);
        let logger = quorate_node::logging::discard();
        let started = Node::builder(N1).logger(logger).start(state, MemStorage::new(), transport);
        assert!(started.unwrap_err().to_string().contains("VERSION 2"));
    });
}

/// Follows `docs/guide/nodes.md`: start the nodes and propose, without waiting or retrying.
#[test]
fn first_proposal_with_default_options_waits_for_the_first_election() {
    simulate_seeds(10, || {
        let voters = [1, 2, 3].map(NodeId);
        let network = MemNetwork::new();
        let nodes = voters.map(|id| {
            let state = Typed::<Words>::default();
            let storage = MemStorage::with_voters(voters);
            let logger = quorate_node::logging::discard();
            let node = Node::builder(id).logger(logger).start(state, storage, network.transport(id));
            let node = node.unwrap();
            network.attach(id, node.handle());
            node
        });
        let ticket = nodes[0].handle().propose(encode(&add("a")).unwrap());
        assert_eq!(ticket.wait_result(TIMEOUT), Ok(1));
    });
}

#[test]
fn deadline_expires_at_the_first_tick_after_it() {
    simulate(|| {
        let mut nodes = Nodes::new(3);
        nodes.options.tick = LONG_TICK;
        let [one, two, _three] = [N1, N2, N3].map(|id| launch::<Lease>(&nodes, id));
        elect(&one);
        call(&one, &()).into_result().unwrap();
        sleep(LONG_TICK);
        assert_eq!(outcome(two.handle().query_typed((), Consistency::Local)), Outcome::Applied(Some(false)));
    });
}
