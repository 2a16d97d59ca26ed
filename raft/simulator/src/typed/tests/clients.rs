//! Tests blocking client code.

use quorate::GroupApi;

use super::*;

/// Runs a function as the task of each client.
struct Tasks<F>(F);

impl<F: Fn(&SimulatedClient<Counter>) -> Result<(), CallError> + 'static> TypedWorkload for Tasks<F> {
    type State = Counter;

    fn state(&self) -> Counter {
        Counter::default()
    }

    fn run_client(&self, client: &SimulatedClient<Counter>, _random: &mut Random) -> TaskResult {
        Ok(self.0(client)?)
    }
}

fn calm(simulation: Simulation) -> Simulation {
    short(simulation, 1).faults(Faults::none())
}

fn violation(task: impl Fn(&SimulatedClient<Counter>) -> Result<(), CallError> + 'static) -> Option<String> {
    let report = run(calm(Simulation::new(1)).to_plan(), typed(Tasks(task)), false);
    report.violation.map(|violation| violation.to_string())
}

/// Makes the sum even, with a deliberate race: another client may add to the sum between the two requests.
fn make_even(counter: &impl GroupApi<Counter>) -> Result<(), CallError> {
    let sum = counter.query(Query::Show)?;
    let sum = counter.call(Command::Add(1 + (sum + 1) % 2))?;
    assert!(sum % 2 == 0, "{sum} is odd");
    Ok(())
}

#[test]
fn race_between_requests_is_reported() {
    let task = |client: &SimulatedClient<Counter>| match client.number() {
        0 => make_even(client),
        _ => client.call(Command::Add(1)).map(drop),
    };
    let failure = calm(Simulation::new(1)).try_run(|| typed(Tasks(task))).expect_err("there is a race");
    let text = failure.to_string();
    assert!(failure.violation.message.starts_with("client 0 has panicked: "), "{text}");
    for words in [
        r#"client 0 queries "Show" → "#,
        r#"client 1 calls {"Add":1} → "#,
        "the last step, on n1",
        "`state.sum` was",
    ] {
        assert!(text.contains(words), "{words} is missing: {text}");
    }
}

/// Pipelines a command between two reads. The second read must include the command, and the first must not.
fn add_between_reads(counter: &impl GroupApi<Counter>) -> Result<(), CallError> {
    let mut before = counter.query_async(Query::Show);
    let mut sum = counter.call_async(Command::Add(1));
    let mut after = counter.query_async(Query::Show);
    let timeout = Duration::from_secs(10);
    let sums = [before.wait(timeout)?, sum.wait(timeout)?, after.wait(timeout)?];
    assert!(sums[0] < sums[1] && sums[1] <= sums[2], "out of order: {sums:?}");
    Ok(())
}

#[test]
fn pipelined_reads_keep_their_place_only_on_an_ordered_handle() {
    let found = violation(add_between_reads).unwrap();
    assert!(found.contains("out of order"), "{found}");
    assert_eq!(violation(|client| add_between_reads(&client.ordered())), None);
}

#[test]
fn watch_that_is_kept_but_not_awaited_is_not_a_violation() {
    let task = |client: &SimulatedClient<Counter>| {
        let _watch = client.watch_async(Query::Show, &0);
        client.sleep(Duration::MAX);
        Ok(())
    };
    assert_eq!(violation(task), None);
}

#[test]
fn endless_task_is_not_a_violation() {
    let calls = |client: &SimulatedClient<Counter>| loop {
        let _result = client.call(Command::Add(1));
    };
    assert_eq!(violation(calls), None);
    let sleeps = |client: &SimulatedClient<Counter>| loop {
        client.sleep(Duration::MAX);
    };
    assert_eq!(violation(sleeps), None);
}

#[test]
fn running_task_may_finish_after_fault_phase() {
    let ended = Rc::new(Cell::new(0));
    let counted = Rc::clone(&ended);
    let task = move |client: &SimulatedClient<Counter>| {
        let began = client.now();
        client.sleep(Duration::from_secs(5));
        assert!(client.now() >= began + Duration::from_secs(5));
        while client.call(Command::Add(1)).is_err() {}
        counted.update(|count| count + 1);
        Ok(())
    };
    assert_eq!((violation(task), ended.get()), (None, 2));
}

#[test]
fn unknown_group_is_reported_with_caller_location() {
    let found = violation(|client| client.group::<Counter>(1).query(Query::Show).map(drop)).unwrap();
    assert!(found.contains("there is no group 1") && found.contains("tests/clients.rs"), "{found}");
}

#[test]
fn watch_returns_only_when_its_answer_changes() {
    let has_finished = Rc::new(Cell::new(false));
    let finished = Rc::clone(&has_finished);
    let task = move |client: &SimulatedClient<Counter>| {
        let client = client.with_timeout(Duration::MAX);
        if client.number() == 0 {
            for amount in [0, 0, 7] {
                client.sleep(Duration::from_secs(1));
                client.call(Command::Add(amount))?;
            }
            return Ok(());
        }
        let timeout = Duration::from_millis(500);
        let start = client.now();
        assert_eq!(client.with_timeout(timeout).watch(Query::Show, &0), Err(CallError::WaitTimedOut));
        assert!((timeout..2 * timeout).contains(&client.now().saturating_sub(start)));
        assert_eq!(client.watch(Query::Show, &0), Ok(7));
        finished.set(true);
        // An endless watch must not block the final checks.
        panic!("the watch returned {:?}", client.watch(Query::Show, &7));
    };
    assert_eq!(violation(task), None);
    assert!(has_finished.get());
}
