//! Tests consumers that store their own position.

use std::{future::poll_fn, iter, path::Path, task::Poll};

use quorate::{Change, Client, Consistency, Replicated};
use quorate_events::{EventCommand, EventPage, EventQuery};
use serde::{Deserialize, Serialize};

use super::*;

#[test]
fn restarted_consumer_gets_what_it_missed_including_expiries() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = start_cluster(&addresses, &Bank::<Old>::default());
        let client = client(&addresses);
        let mut model = Model::EMPTY;
        pay(&client, 0..10);
        catch_up(EVENTS, &client, &mut model).unwrap();

        pay(&client, 10..9_000);
        client.call(Command::Pay(vec![Payment { hold: Some(SECOND), ..payment(9_001) }])).unwrap();
        servers[leader(&servers)].stop().unwrap();
        sleep(5 * SECOND);
        catch_up(EVENTS, &client, &mut model).unwrap();
        assert_eq!(model.position.number, 9_002);
        assert_eq!(model, exact(&client));
    });
}

#[test]
fn backlog_larger_than_a_message_arrives_in_pages() {
    simulate(|| {
        let (server, addresses) = start_single(&Bank::<Old>::default());
        let payments = (0..18_000).map(|number| Payment { memo_bytes: 1_000, ..payment(number) });
        server.call(Command::Pay(payments.collect())).unwrap();
        let mut model = Model::EMPTY;
        catch_up(EVENTS, &client(&addresses), &mut model).unwrap();
        assert_eq!(model, exact(&server));
    });
}

#[test]
fn event_larger_than_a_message_arrives_whole() {
    for (max_message_bytes, memo_bytes, timeout) in
        [(16 << 20, 17 << 20, TIMEOUT), (128 << 10, 300_000, TIMEOUT), (128 << 10, 300_000, Duration::ZERO)]
    {
        simulate(|| {
            let addresses = addresses::<1>();
            let builder = server(&addresses[0]).configure(|config| {
                config.raft.max_entry_bytes = 64 << 10;
                config.raft.max_message_bytes = 64 << 10;
                config.tcp.max_message_bytes = max_message_bytes;
            });
            let server = builder.start(Bank::<Old>::default()).unwrap();
            let sizes = [[1_000; 200].as_slice(), &[memo_bytes, 0, memo_bytes]].concat();
            let payments = sizes.iter().map(|&memo_bytes| Payment { memo_bytes, ..payment(1) });
            server.call(Command::Pay(payments.collect())).unwrap();

            let mut consumer = EVENTS.consumer(&client(&addresses), MODEL, Position::START);
            let mut received = Vec::new();
            wait_until("all events arrive", || {
                let events = consumer.poll(timeout).unwrap();
                received.extend(events.into_iter().map(|(_, event)| New::from(event).memo.len()));
                received.len() >= sizes.len()
            });
            assert_eq!(received, sizes);
        });
    }
}

#[test]
fn old_consumer_stops_at_the_first_event_with_a_new_field() {
    simulate(|| {
        let (old, addresses) = start_single(&Bank::<Old>::default());
        pay(&old, 0..100);
        let before_fees = exact(&old);
        old.stop().unwrap();
        let [new] = start_cluster(&addresses, &Bank::<New>::default());
        wait_until("fees are charged", || new.state_version() == Some(2));
        pay(&new, 100..200);

        let mut model = Model::EMPTY;
        for _restart in 0..2 {
            let error = catch_up(EVENTS, &client(&addresses), &mut model).unwrap_err();
            assert_contains(&error, "-101 (unknown field `fee`");
            assert_contains(&error, "upgrade this consumer");
            assert_eq!(model, before_fees);
        }
        catch_up(Bank::<New>::EVENTS, &client(&addresses), &mut model).unwrap();
        assert_eq!(model, exact(&new));
    });
}

#[test]
fn position_that_a_restore_discarded_is_an_error() {
    simulate(|| {
        let (old, _) = start_single(&Bank::<Old>::default());
        pay(&old, 0..10);
        let mut behind = exact(&old);
        back_up(&old);
        pay(&old, 10..20);
        let mut ahead = exact(&old);

        let restored = restore(Bank::<Old>::default());
        let discarded = Err(LogError::Discarded(ahead.position).into());
        assert_eq!(catch_up(EVENTS, &restored, &mut ahead), discarded);
        // The restored log reuses the position's number.
        pay(&restored, 20..40);
        assert_eq!(catch_up(EVENTS, &restored, &mut ahead), discarded);
        assert!(backlogs(EVENTS, &restored).is_empty());

        catch_up(EVENTS, &restored, &mut behind).unwrap();
        assert_eq!(behind, exact(&restored));
        assert_eq!(Loader::new(7).load(EVENTS, &restored, || {}), Ok(behind));
    });
}

#[test]
fn lagging_replica_does_not_report_a_position_as_lost() {
    simulate(|| {
        let servers = cluster_on_machines::<Bank<Old>>(|builder| builder);
        let lagging = servers.iter().position(|server| !server.run(leads)).unwrap();
        let mut addresses = ON_MACHINES;
        addresses.rotate_left(lagging);
        let client = client::<Bank<Old>>(&addresses).with_consistency(Consistency::Local);
        let host = |at: usize| servers[at % 3].process.machine().host();
        for other in [lagging + 1, lagging + 2] {
            os().block(host(other), host(lagging));
        }
        pay(&client, 0..3);
        let position = exact(&client.with_consistency(Consistency::Linearizable)).position;
        assert!(exact(&client).position < position);
        assert_eq!(EVENTS.consumer(&client, MODEL, position).poll(TIMEOUT), Ok(Vec::new()));
    });
}

#[test]
fn full_log_rejects_commands_until_its_slowest_consumer_is_removed() {
    simulate(|| {
        let (server, _) = start_single(&Bank::<Old>::with_limit(Limit::Backpressure(10)));
        server.call(Command::Events(EventCommand::register("gone"))).unwrap();
        pay(&server, 0..9);
        server.call(Command::Pay(vec![Payment { hold: Some(SECOND), ..payment(9) }])).unwrap();
        assert_eq!(server.call(Command::Pay(vec![payment(10)])), Ok(false));

        let mut model = Model::EMPTY;
        sleep(2 * SECOND);
        catch_up(EVENTS, &server, &mut model).unwrap();
        let status = EVENTS.status(&server).unwrap();
        assert_eq!((status.weight, status.limit), (11, Limit::Backpressure(10)), "the timer overshoots");
        assert_eq!(status.position, model.position);
        assert_eq!(backlogs(EVENTS, &server), [("gone".to_owned(), 11), (MODEL.to_owned(), 0)]);

        server.call(Command::Events(EventCommand::remove("gone"))).unwrap();
        assert_eq!(kept(&server), 0);
        pay(&server, 10..11);
        let error = EVENTS.consumer(&server, "gone", Position::START).poll(SECOND).unwrap_err();
        assert_eq!(error, LogError::Freed(Position::START).into());
    });
}

#[test]
fn dropped_events_are_an_error_until_the_state_is_loaded() {
    simulate(|| {
        let (server, _) = start_single(&Bank::<Old>::with_limit(Limit::DropOldest(10)));
        let mut model = Model::EMPTY;
        pay(&server, 0..10);
        catch_up(EVENTS, &server, &mut model).unwrap();
        pay(&server, 10..21);
        let error = catch_up(EVENTS, &server, &mut model).unwrap_err();
        assert!(error.is_position_lost());
        assert_contains(&error, "load the state again");

        let mut model = Loader::new(5).load(EVENTS, &server, || {}).unwrap();
        pay(&server, 21..31);
        catch_up(EVENTS, &server, &mut model).unwrap();
        assert_eq!(model, exact(&server));
    });
}

#[test]
fn outage_is_retryable_but_another_cluster_is_not() {
    simulate(|| {
        let (old, addresses) = start_single(&Bank::<Old>::default());
        let mut consumer = EVENTS.consumer(&client(&addresses), MODEL, Position::START);
        assert_eq!(consumer.poll(SECOND), Ok(Vec::new()));
        pay(&old, 0..3);
        back_up(&old);
        old.stop().unwrap();
        assert!(consumer.poll(TIMEOUT).unwrap_err().is_retryable());
        let [restarted] = start_cluster(&addresses, &Bank::<Old>::default());
        assert_eq!(consumer.poll(TIMEOUT).unwrap().len(), 3);

        restarted.stop().unwrap();
        let restored = Path::new("/data/restored");
        Backup::open(BACKUP).unwrap().restore(restored, |_| {}).unwrap();
        let _restored = server_in(restored, &addresses[0]).start(Bank::<Old>::default()).unwrap();
        let error = consumer.poll(TIMEOUT).unwrap_err();
        assert!(!error.is_retryable() && !error.is_position_lost(), "{error}");
    });
}

#[test]
fn removed_consumer_stops_and_is_not_registered_again() {
    simulate(|| {
        let (server, _) = start_single(&Bank::<Old>::default());
        pay(&server, 0..1);
        let mut consumer = EVENTS.consumer(&server, MODEL, Position::START);
        consumer.poll(SECOND).unwrap();
        server.call(Command::Events(EventCommand::remove(MODEL))).unwrap();
        for _ in 0..2 {
            sleep(2 * SECOND);
            assert_eq!(consumer.poll(SECOND), Err(LogError::NotRegistered(MODEL.into()).into()));
        }
    });
}

/// Lets a consumer follow `count` payments in five seconds. Returns how often it acknowledged.
fn count_acknowledgements(limit: u64, count: u32) -> usize {
    let (server, addresses) = start_single(&Bank::<Old>::with_limit(Limit::Backpressure(limit)));
    let mut consumer = EVENTS.consumer(&client(&addresses), MODEL, Position::START);
    pay(&server, 0..1);
    consumer.poll(TIMEOUT).unwrap();
    let (_, mut feed) = server.subscribe(|_| ()).unwrap();
    let start = server.now();
    for number in 1..=count {
        let pause = (start + number * 5 * SECOND / count).saturating_sub(server.now());
        assert_eq!(consumer.poll(pause), Ok(Vec::new()));
        pay(&server, number..number + 1);
        assert_eq!(consumer.poll(TIMEOUT).unwrap().len(), 1);
    }
    let changes = iter::from_fn(|| feed.next_timeout(Duration::ZERO).unwrap());
    changes.filter(|change| matches!(change, Change::Applied { command: Command::Events(_), .. })).count()
}

#[test]
fn consumer_acknowledges_once_a_second_or_after_a_quarter_of_the_limit() {
    for (limit, count, expected) in [(1_000_000, 500, 4..=6), (1_000_000, 10, 4..=6), (40, 500, 49..=51)] {
        simulate(|| {
            let entries = count_acknowledgements(limit, count);
            assert!(expected.contains(&entries), "{entries} entries with a limit of {limit}");
        });
    }
}

#[test]
fn polls_that_do_not_wait_deliver_events_and_register_once() {
    simulate(|| {
        let (server, addresses) = start_single(&Bank::<Old>::default());
        let client = client(&addresses);
        pay(&client, 0..3);
        let (_, mut feed) = server.subscribe(|_| ()).unwrap();
        let mut consumer = EVENTS.consumer(&client, MODEL, Position::START);
        let mut model = Model::EMPTY;
        for _ in 0..500 {
            model.apply(&consumer.poll(Duration::ZERO).unwrap());
            sleep(MILLISECOND / 10);
        }
        assert_eq!(model, exact(&server));
        let changes = iter::from_fn(|| feed.next_timeout(Duration::ZERO).unwrap());
        assert_eq!(changes.filter(|change| matches!(change, Change::Applied { .. })).count(), 1);
    });
}

/// A sleep function for the simulated operating system.
fn timer(duration: Duration) -> impl Future<Output = ()> + Send {
    let is_over = Arc::new(AtomicBool::new(false));
    let mut is_started = false;
    poll_fn(move |context| {
        if !is_started {
            is_started = true;
            let (is_over, waker) = (Arc::clone(&is_over), context.waker().clone());
            let _detached = spawn(move || {
                sleep(duration);
                is_over.store(true, Ordering::Relaxed);
                waker.wake();
            });
        }
        if is_over.load(Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending }
    })
}

#[test]
fn idle_consumer_acknowledges_only_what_it_has_processed() {
    for is_async in [false, true] {
        simulate(|| {
            let (server, addresses) = start_single(&Bank::<Old>::default());
            let mut consumer = EVENTS.consumer(&client(&addresses), MODEL, Position::START);
            let mut poll = move || {
                if !is_async {
                    return consumer.poll(SECOND);
                }
                let future: Box<dyn Future<Output = _> + Send> = Box::new(consumer.poll_async(SECOND, timer));
                block_on(Box::into_pin(future))
            };
            pay(&server, 0..3);
            assert_eq!(poll().unwrap().len(), 3);
            sleep(500 * MILLISECOND);
            assert_eq!(kept(&server), 3);

            let idle = spawn(move || takes(SECOND..2 * SECOND, poll));
            sleep(600 * MILLISECOND);
            assert_eq!(kept(&server), 0);
            assert_eq!(idle(), Ok(Vec::new()));
            // The last timer's thread exits.
            sleep(SECOND);
        });
    }
}

#[test]
fn failed_acknowledgement_is_sent_again() {
    simulate(|| {
        let servers = cluster_on_machines::<Bank<Old>>(|builder| builder);
        let client: Client<Bank<Old>> = client(&ON_MACHINES);
        pay(&client, 0..3);
        let mut consumer = EVENTS.consumer(&client, MODEL, Position::START);
        consumer.poll(SECOND).unwrap();

        let set_capacity =
            |bytes| servers.iter().for_each(|it| it.process.machine().disk().set_capacity(bytes));
        set_capacity(Some(0));
        let filler = Command::Events(EventCommand::remove("x".repeat(3_000)));
        wait_until("the disks are full", || client.call(&filler).is_err());
        // One long poll must notice the failure, because a full log has no event that would end it.
        let polling = spawn(move || consumer.poll(60 * SECOND));
        sleep(10 * SECOND);
        assert_eq!(servers[0].run(kept), 3);
        set_capacity(None);
        wait_until("the events are freed", || servers[0].run(kept) == 0);
        assert_eq!(polling(), Ok(Vec::new()));
    });
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Tagged(EventLog<TaggedEvent>);

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum TaggedEvent {
    Happened { times: u8 },
}

/// Serves as the command, the query and the answer.
#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Message {
    Push,
    Command(EventCommand),
    Query(EventQuery),
    Page(EventPage),
}

impl Replicated for Tagged {
    type Command = Message;
    type Reply = ();
    type Query = Message;
    type Answer = Message;

    fn apply(&mut self, command: Message) {
        match command {
            Message::Command(command) => self.0.apply(command),
            Message::Push | Message::Query(_) | Message::Page(_) => {
                self.0.push(TaggedEvent::Happened { times: 1 });
            }
        }
    }

    fn query(&self, query: Message) -> Message {
        if let Message::Query(query) = query { Message::Page(self.0.query(query)) } else { query }
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.0.begin_epoch(epoch);
    }
}

#[test]
fn messages_fit_internally_tagged_enums() {
    simulate(|| {
        let source = EventSource::<Tagged, TaggedEvent>::new(
            Message::Command,
            Message::Query,
            Message::Page,
            |answer| {
                if let Message::Page(page) = answer { Some(page) } else { None }
            },
        );
        let (server, addresses) = start_single(&Tagged::default());
        let mut consumer = source.consumer(&client(&addresses), MODEL, Position::START);
        assert_eq!(consumer.poll(SECOND), Ok(Vec::new()));
        server.call(Message::Push).unwrap();
        let events = consumer.poll(SECOND).unwrap();
        assert_eq!(events, [(consumer.position(), TaggedEvent::Happened { times: 1 })]);
        assert_eq!(consumer.poll(SECOND), Ok(Vec::new()));
        assert_eq!(backlogs(source, &server), [(MODEL.to_owned(), 0)]);
    });
}
