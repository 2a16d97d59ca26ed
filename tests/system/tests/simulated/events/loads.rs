//! Tests the consistent start of a consumer.

use quorate::CallError;

use super::*;

#[test]
fn state_larger_than_a_message_loads_while_transfers_cross_its_pages() {
    simulate(|| {
        let (server, addresses) = start_single(&Bank::<Old>::default());
        let client = client::<Bank<Old>>(&addresses);
        // Only even accounts exist, so that later payments also create accounts inside loaded pages.
        let open =
            (0..9_000).map(|number| Payment { from: 4 * number, to: 4 * number + 2, ..payment(number) });
        server.call(Command::Pay(open.collect())).unwrap();
        let whole = client.query(Query::Balances { after: None, count: usize::MAX, padding: 1_000 });
        assert!(matches!(whole, Err(CallError::ReadFailed(_))));

        let mut numbers = 9_000..;
        let mut transfer = || {
            let far_apart = |number| Payment {
                from: number * 991 % 36_000,
                to: number * 577 % 36_000,
                ..payment(number)
            };
            server.call(Command::Pay(numbers.by_ref().take(100).map(far_apart).collect())).unwrap();
        };
        let mut model =
            Loader { padding: 1_000, ..Loader::new(1_000) }.load(EVENTS, &client, &mut transfer).unwrap();
        assert_eq!(model.position.number + 100, exact(&server).position.number);
        catch_up(EVENTS, &client, &mut model).unwrap();
        assert_eq!(model, exact(&server));
    });
}

#[test]
fn load_empties_a_full_log_and_keeps_it_from_filling() {
    simulate(|| {
        let log = EventLog::new(Limit::Backpressure(100)).with_consumer(MODEL);
        let (server, _) = start_single(&Bank::<Old>::new(Some(log)));
        pay(&server, 0..100);
        let mut pages = 0;
        let write = || {
            // The first page frees the backlog.
            if pages > 0 {
                pay(&server, pages * 10..pages * 10 + 10);
            }
            pages += 1;
        };
        let mut model = Loader::new(2).load(EVENTS, &server, write).unwrap();
        catch_up(EVENTS, &server, &mut model).unwrap();
        assert_eq!((model.position.number, &model), (600, &exact(&server)));
    });
}

#[test]
fn burst_that_fills_the_log_during_a_load_is_freed() {
    simulate(|| {
        let (server, _) = start_single(&Bank::<Old>::with_limit(Limit::Backpressure(100)));
        pay(&server, 0..50);
        let mut accepted = 0;
        let burst = || {
            sleep(10 * MILLISECOND);
            accepted += u32::from(server.call(Command::Pay((0..100).map(payment).collect())).unwrap());
        };
        Loader::new(5).load(EVENTS, &server, burst).unwrap();
        // A burst is replayed with the page after it, and fills the log until then.
        assert!(accepted >= 10, "{accepted} bursts were accepted during 21 pages");
    });
}

#[test]
fn stale_or_unsorted_page_is_rejected() {
    simulate(|| {
        let (server, _) = start_single(&Bank::<Old>::default());
        let mut load = EVENTS.load(&server, MODEL).unwrap();
        pay(&server, 0..1);
        let stale = exact(&server).position;
        pay(&server, 1..2);
        let position = exact(&server).position;
        assert!(load.add_page(position, Some(5)).unwrap().events.is_empty());
        let other_history = Position { epoch: position.epoch + 1, ..position };
        for (position, last_key) in [(stale, 6), (other_history, 6), (position, 5), (position, 4)] {
            assert_eq!(load.add_page(position, Some(last_key)).unwrap_err(), EventError::PageOutOfOrder);
        }
        assert_eq!(load.position(), None);
        assert!(load.add_page(position, None).unwrap().applies_to(&5));
        assert_eq!(load.position(), Some(position));
    });
}
