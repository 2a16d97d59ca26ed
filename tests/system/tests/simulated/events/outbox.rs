//! Tests the delivery of events from the leader.

use quorate_events::EventCommand;

use super::*;

fn numbers(attempts: &[Attempt]) -> Vec<u64> {
    attempts.iter().map(|attempt| attempt.position.number).collect()
}

#[test]
fn next_leader_continues_with_a_greater_token() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = start_cluster(&addresses, &log_with_webhook::<Old>());
        let client = client::<Bank<Old>>(&addresses);
        let receiver = Receiver::default();
        let outboxes = servers.each_ref().map(|server| receiver.connect(server, WEBHOOK));
        pay(&client, 0..3);
        receiver.wait_for(3);
        wait_until("the events are acknowledged", || kept(&servers[0]) == 0);

        servers[leader(&servers)].stop().unwrap();
        pay(&client, 3..5);
        let attempts = receiver.wait_for(5);
        assert_eq!(numbers(&attempts), [1, 2, 3, 4, 5]);
        assert!(attempts[2].token < attempts[3].token);
        servers.iter().for_each(|server| server.stop().unwrap());
        assert_eq!(outboxes.map(|join| join()), [Ok(()), Ok(()), Ok(())]);
    });
}

#[test]
fn events_that_are_sent_again_after_a_restore_keep_their_keys() {
    simulate(|| {
        let (old, _) = start_single(&log_with_webhook::<Old>());
        pay(&old, 0..11);
        back_up(&old);
        pay(&old, 11..12);
        let receiver = Receiver::default();
        let outbox = receiver.connect(&old, WEBHOOK);
        receiver.wait_for(12);
        old.stop().unwrap();
        outbox().unwrap();

        let restored = restore(Bank::<Old>::default());
        pay(&restored, 12..13);
        let outbox = receiver.connect(&restored, WEBHOOK);
        let attempts = receiver.wait_for(24);
        let events: Vec<_> = attempts.iter().map(|attempt| (&attempt.key, attempt.id)).collect();
        assert_eq!(events[..11], events[12..23]);
        let (lost, new) = (&attempts[11], &attempts[23]);
        assert!(lost.position.number == new.position.number && lost.key != new.key, "{lost:?} and {new:?}");
        restored.stop().unwrap();
        outbox().unwrap();
    });
}

#[test]
fn failing_receiver_is_retried_with_a_backoff_and_delays_only_itself() {
    simulate(|| {
        let log = EventLog::default().with_consumer(WEBHOOK).with_consumer("failing");
        let (server, _) = start_single(&Bank::<Old>::new(Some(log)));
        let (healthy, failing) = (Receiver::default(), Receiver::default());
        failing.is_down.store(true, Ordering::Relaxed);
        let outboxes = [healthy.connect(&server, WEBHOOK), failing.connect(&server, "failing")];
        pay(&server, 0..3);
        sleep(40 * SECOND);
        assert_eq!(numbers(&healthy.attempts()), [1, 2, 3]);
        let attempts = failing.attempts();
        assert_eq!(numbers(&attempts), [1; 10]);
        for (pair, millis) in
            attempts.windows(2).zip([100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000])
        {
            assert_between(pair[1].at - pair[0].at, millis * MILLISECOND, (millis + 110) * MILLISECOND);
        }

        failing.is_down.store(false, Ordering::Relaxed);
        assert_eq!(numbers(&failing.wait_for(13)[10..]), [1, 2, 3]);
        // A backoff does not delay the shutdown.
        failing.is_down.store(true, Ordering::Relaxed);
        pay(&server, 3..4);
        sleep(15 * SECOND);
        assert_eq!(kept(&server), 1);
        server.stop().unwrap();
        assert_eq!(takes(Duration::ZERO..SECOND, || outboxes.map(|join| join())), [Ok(()), Ok(())]);
    });
}

#[test]
fn outbox_needs_a_registration_and_never_skips_events_silently() {
    simulate(|| {
        let (server, _) = start_single(&Bank::<Old>::with_limit(Limit::DropOldest(2)));
        let receiver = Receiver::default();
        let register = Command::Events(EventCommand::register(WEBHOOK));
        pay(&server, 0..1);
        assert_contains(&receiver.connect(&server, WEBHOOK)().unwrap_err(), "send `EventCommand::register`");
        server.call(&register).unwrap();
        pay(&server, 1..4);
        server.call(&register).unwrap();
        assert_contains(&receiver.connect(&server, WEBHOOK)().unwrap_err(), "remove and register an outbox");

        server.call(Command::Events(EventCommand::remove(WEBHOOK))).unwrap();
        server.call(&register).unwrap();
        let outbox = receiver.connect(&server, WEBHOOK);
        pay(&server, 4..5);
        assert_eq!(numbers(&receiver.wait_for(1)), [5]);
        server.call(Command::Events(EventCommand::remove(WEBHOOK))).unwrap();
        assert_eq!(outbox(), Err(LogError::NotRegistered(WEBHOOK.into()).into()));
    });
}

#[test]
fn keys_differ_between_groups_and_outboxes_of_a_restored_cluster() {
    simulate(|| {
        let bank = Bank::<Old>::new(Some(EventLog::default().with_consumer("a").with_consumer("b")));
        let (old, _) = start_single(&bank);
        old.group("other").start(bank.clone()).unwrap();
        back_up(&old);
        let restored = restore(bank.clone());
        let other = restored.group("other").start(bank).unwrap();
        let receiver = Receiver::default();
        let mut outboxes = Vec::new();
        for group in [&*restored, &other] {
            outboxes.extend(["a", "b"].map(|name| receiver.connect(group, name)));
            pay(group, 0..1);
        }
        let attempts = receiver.wait_for(4);
        let mut keys: Vec<_> = attempts.iter().map(|attempt| attempt.key.clone()).collect();
        keys.sort();
        let position = attempts[0].position;
        assert_eq!(keys, ["main/a", "main/b", "other/a", "other/b"].map(|name| format!("{name}/{position}")));
        restored.stop().unwrap();
        outboxes.into_iter().for_each(|join| join().unwrap());
    });
}

#[test]
fn leadership_transfer_repeats_no_delivery() {
    simulate(|| {
        let servers = start_cluster(&addresses::<3>(), &log_with_webhook::<Old>());
        let receiver = Receiver::default();
        let outboxes = servers.each_ref().map(|server| receiver.connect(server, WEBHOOK));
        for number in 0..6 {
            pay(&servers[0], number..number + 1);
            wait_until("it arrives", || numbers(&receiver.attempts()).contains(&(number + 1).into()));
            let next = servers[(leader(&servers) + 1) % 3].id();
            servers[0].admin().group("main").transfer(next).wait(TIMEOUT).unwrap();
        }
        assert_eq!(numbers(&receiver.attempts()), [1, 2, 3, 4, 5, 6]);
        servers.iter().for_each(|server| server.stop().unwrap());
        outboxes.into_iter().for_each(|join| join().unwrap());
    });
}
