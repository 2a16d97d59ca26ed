//! Tests logs that have no epoch: one that an upgrade creates, and one whose state machine does not pass it on.

use quorate::LeadershipChange;

use super::{bank::Epochs, *};

const EVENTS: EventSource<Bank<New>, New> = Bank::EVENTS;

fn epoch<S: State>(server: &Server<S>) -> u64 {
    let Some(LeadershipChange::Started(guard)) = server.leadership().next() else { panic!("no guard") };
    guard.token().epoch
}

#[test]
fn new_cluster_needs_no_other_epoch() {
    simulate(|| {
        let (server, _) = start_single(&log_with_webhook::<Old>());
        let first = epoch(&server);
        assert_eq!(backlogs(super::EVENTS, &server), [(WEBHOOK.to_owned(), 0)]);
        super::EVENTS.adopt(&server).unwrap();
        pay(&server, 0..1);
        assert_eq!(exact(&server).position.epoch, first);
    });
}

#[test]
fn adopt_returns_on_every_server_and_lets_the_group_quiesce() {
    simulate(|| {
        let servers = start_cluster(&addresses::<3>(), &Bank::<New>::new(None));
        let adoptions = servers.each_ref().map(|server| {
            let server = server.clone();
            spawn(move || {
                let group = server.group("orders").start(Bank::<New>::new(None)).unwrap();
                EVENTS.adopt(&group).map(|()| group)
            })
        });
        let groups = adoptions.map(|join| join().unwrap());
        pay(&groups[0], 0..1);
        assert_eq!(EVENTS.status(&groups[0]).unwrap().weight, 1);
        wait_until("the group quiesces", || groups.iter().all(|group| group.status().unwrap().is_quiesced));
    });
}

#[test]
fn adopt_ends_when_its_server_stops_without_a_log() {
    simulate(|| {
        let (server, _) = start_single(&Bank::<Old>::new(None));
        let waiting = server.clone();
        let adoption = spawn(move || super::EVENTS.adopt(&waiting));
        sleep(5 * SECOND);
        server.stop().unwrap();
        assert_contains(&takes(Duration::ZERO..3 * SECOND, adoption).unwrap_err(), "stopped");
    });
}

#[test]
fn rolling_upgrade_adopts_a_log() {
    simulate(|| {
        let addresses = addresses::<3>();
        let old = start_cluster(&addresses, &Bank::<Old>::new(None));
        let client = client::<Bank<New>>(&addresses);
        let receiver = Receiver::default();
        let mut consumer = EVENTS.consumer(&client, MODEL, Position::START);
        let mut upgraded = Vec::new();
        for (old, address) in old.iter().zip(&addresses) {
            pay(&client, 0..10);
            assert_eq!(consumer.poll(TIMEOUT), Err(LogError::NoLog.into()));
            old.stop().unwrap();
            let new = server(address).start(Bank::<New>::new(None)).unwrap();
            upgraded.push((receiver.connect(&new, WEBHOOK), new));
        }
        wait_until("the log exists", || consumer.poll(SECOND).is_ok());

        let mut model = Loader::new(7).load(EVENTS, &client, || pay(&client, 10..12)).unwrap();
        catch_up(EVENTS, &client, &mut model).unwrap();
        assert_eq!(model, exact(&client));
        let attempts = receiver.wait_for(model.position.number.try_into().unwrap());
        assert!(attempts.iter().all(|attempt| attempt.position.epoch == attempt.token.epoch), "{attempts:?}");
        for (outbox, server) in upgraded {
            server.stop().unwrap();
            outbox().unwrap();
        }
    });
}

#[test]
fn restore_from_before_the_adoption_reuses_no_position() {
    simulate(|| {
        let (old, addresses) = start_single(&Bank::<Old>::new(None));
        back_up(&old);
        old.stop().unwrap();
        let [upgraded] = start_cluster(&addresses, &Bank::<New>::new(None));
        EVENTS.adopt(&upgraded).unwrap();
        pay(&upgraded, 0..5);
        let mut lost = exact(&upgraded);

        let restored = restore(Bank::<New>::new(None));
        wait_until("the log exists", || restored.state_version() == Some(2));
        pay(&restored, 5..15);
        let mut model = Model::EMPTY;
        assert_contains(&catch_up(EVENTS, &restored, &mut model).unwrap_err(), "`EventSource::adopt`");
        assert_eq!(Loader::new(7).load(EVENTS, &restored, || {}), Err(LogError::NoEpoch.into()));

        EVENTS.adopt(&restored).unwrap();
        assert_eq!(catch_up(EVENTS, &restored, &mut lost), Err(LogError::Discarded(lost.position).into()));
        catch_up(EVENTS, &restored, &mut model).unwrap();
        assert_eq!(model, exact(&restored));
        let adopted = epoch(&restored);
        EVENTS.adopt(&restored).unwrap();
        assert_eq!(epoch(&restored), adopted, "a log with an epoch needs no other");
    });
}

#[test]
fn forgotten_epoch_is_reported_and_loses_no_event() {
    simulate(|| {
        let mut bank = log_with_webhook::<New>();
        bank.epochs = Epochs::None;
        let (server, _) = start_single(&bank);
        pay(&server, 0..5);
        let mut model = Model::EMPTY;
        let error = catch_up(EVENTS, &server, &mut model).unwrap_err();
        assert_contains(&error, "call `EventLog::begin_epoch` from the state machine's `begin_epoch`");
        assert_eq!(EVENTS.adopt(&server), Err(error.clone()));
        let receiver = Receiver::default();
        assert_eq!(receiver.connect(&server, WEBHOOK)(), Err(error));
        assert_eq!((kept(&server), receiver.attempts()), (5, Vec::new()));

        server.call(Command::ForwardEpochs).unwrap();
        EVENTS.adopt(&server).unwrap();
        catch_up(EVENTS, &server, &mut model).unwrap();
        assert_eq!(model, exact(&server));
    });
}
