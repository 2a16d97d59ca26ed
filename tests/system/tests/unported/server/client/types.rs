//! Ordinary serde types as commands, replies and states, also if servers and clients have different versions of them.

use std::{collections::BTreeMap, net::IpAddr};

use quorate::{GroupId, node::RefusalReason, typed::CallError};
use serde_json::{Value, json};

use super::{repeated::Repeated, *};

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
struct Bank {
    accounts: BTreeMap<u32, u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    /// An empty list cannot be decoded, because `default` is missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    owners: Vec<String>,
}

#[derive(Serialize, Deserialize)]
enum Order {
    Deposit {
        account: u32,
        cents: u32,
    },
    Note(Option<String>),
    Owners(Vec<String>),
    Batch(Vec<Order>),
    Echo(Reply),
    /// Deposits a cent into account 0. The reply cannot be decoded.
    Tip,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Reply {
    Done,
    Nested(Option<Option<()>>),
    Event(Event),
    Ambiguous(Number),
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Event {
    Login {
        from: IpAddr,
        #[serde(flatten)]
        details: Details,
    },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Details {
    data: Option<Value>,
}

/// A small `Long` is decoded as a `Short`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Number {
    Short(u8),
    Long(u64),
}

impl Replicated for Bank {
    type Command = Order;
    type Reply = Reply;

    fn apply(&mut self, order: Order) -> Reply {
        match order {
            Order::Deposit { account, cents } => *self.accounts.entry(account).or_default() += cents,
            Order::Note(note) => self.note = note,
            Order::Owners(owners) => self.owners = owners,
            Order::Batch(orders) => orders.into_iter().for_each(|order| drop(self.apply(order))),
            Order::Echo(reply) => return reply,
            Order::Tip => {
                *self.accounts.entry(0).or_default() += 1;
                return Reply::Ambiguous(Number::Long(1));
            }
        }
        Reply::Done
    }

    fn query(&self, order: &Order) -> Option<Reply> {
        matches!(order, Order::Tip).then_some(Reply::Ambiguous(Number::Long(1)))
    }
}

/// The state as a later version of the program has it. Only clients use it.
#[derive(Clone, Serialize, Deserialize)]
struct NewBank {
    #[serde(default)]
    interest: u32,
    accounts: BTreeMap<u32, u32>,
}

#[derive(Serialize, Deserialize)]
enum NewOrder {
    Deposit {
        cents: u32,
        account: u32,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        currency: Option<String>,
    },
    Echo(Value),
}

impl Replicated for NewBank {
    type Command = NewOrder;
    type Reply = Reply;

    fn apply(&mut self, _order: NewOrder) -> Reply {
        Reply::Done
    }
}

/// A server that is alone, and takes a snapshot after every few commands.
struct Site {
    data: tempfile::TempDir,
    address: String,
}

impl Site {
    fn new() -> Self {
        let [address] = free_addresses();
        Self { data: tempfile::tempdir().unwrap(), address }
    }

    fn start(&self, directory: &str) -> Server<Bank> {
        let builder =
            Server::open(self.data.path().join(directory)).listen(&self.address).configure(|config| {
                config.disk.segment_bytes = 1 << 20;
                (config.node.compact_after_bytes, config.node.keep_entries) = (500, 0);
            });
        let bank = Bank { owners: vec!["Ann".into()], ..Bank::default() };
        builder.start(bank).unwrap().with_timeout(PATIENCE)
    }

    fn client<R: State>(&self) -> Client<R> {
        Client::<R>::builder([&self.address]).timeout(PATIENCE).connect()
    }

    fn send(&self, order: &Order) -> Repeated {
        Repeated::send(std::slice::from_ref(&self.address), None, GroupId::MAIN, order)
    }

    fn send_again(&self, order: &Repeated) {
        order.expect_first_reply(std::slice::from_ref(&self.address), GroupId::MAIN);
    }
}

/// Sends commands until two more snapshots were made or have failed. So one of them has begun after this call.
fn wait_for_snapshots(server: &Server<Bank>) {
    let count = || {
        server.status().unwrap().counters.snapshots_made + server.status().unwrap().counters.snapshots_failed
    };
    let before = count();
    wait_until("snapshots are taken", || {
        server.call(Order::Deposit { account: 1, cents: 1 }).unwrap();
        count() >= before + 2
    });
}

fn accounts(server: &Server<Bank>) -> Vec<(u32, u32)> {
    server.read(|bank| bank.accounts.clone().into_iter().collect()).unwrap()
}

fn is_unknown(result: &Result<Reply, CallError>) -> bool {
    matches!(result, Err(CallError::NotAccepted(refusal)) if refusal.reason == RefusalReason::UnknownCommand)
}

#[test]
fn a_field_that_is_left_out_of_later_snapshots_survives_a_restart_and_a_backup() {
    let site = Site::new();
    let server = site.start("first");
    for note in [Some("audit".to_owned()), None] {
        server.call(Order::Note(note)).unwrap();
        wait_for_snapshots(&server);
    }
    assert_eq!(server.status().unwrap().counters.snapshots_failed, 0);
    let (bank, file) = (server.read(Bank::clone).unwrap(), site.data.path().join("backup"));
    server.admin().backup(&file).wait(PATIENCE).unwrap();
    server.stop().unwrap();

    quorate::recovery::Backup::open(&file)
        .unwrap()
        .restore(site.data.path().join("restored"), |_| {})
        .unwrap();
    for directory in ["first", "restored"] {
        let server = site.start(directory);
        assert_eq!(server.read(Bank::clone).unwrap(), bank, "{directory}");
        server.stop().unwrap();
    }
}

#[test]
fn a_state_that_no_longer_decodes_keeps_its_log_and_gets_no_backup() {
    let site = Site::new();
    let server = site.start("data");
    wait_for_snapshots(&server);
    server.call(Order::Owners(Vec::new())).unwrap();
    wait_for_snapshots(&server);
    assert!(server.status().unwrap().counters.snapshots_failed > 0);

    let file = site.data.path().join("backup");
    let error = server.admin().backup(&file).wait(PATIENCE).unwrap_err().to_string();
    assert!(error.contains("Bank") && error.contains("missing field `owners`"), "{error}");
    assert!(!file.exists());

    let bank = server.read(Bank::clone).unwrap();
    server.stop().unwrap();
    assert_eq!(site.start("data").read(Bank::clone).unwrap(), bank);
}

#[test]
fn a_command_that_is_nested_too_deeply_is_refused() {
    let site = Site::new();
    let server = site.start("data");
    let client = site.client::<Bank>();
    let deposit = || Order::Deposit { account: 7, cents: 1 };
    let nested = |depth| (0..depth).fold(deposit(), |order, _| Order::Batch(vec![order]));

    // A client with another encoder sends 100 KB of nested batches.
    let [inner, outer] = [0, 1].map(|depth| quorate::typed::encode(&nested(depth)).unwrap());
    let level = &outer[1..=outer.len() - inner.len()];
    let command = [&inner[..1], &level.repeat(100_000 / level.len()), &inner[1..]].concat();
    assert_eq!(client.call(nested(63)), Ok(Reply::Done));
    let answer = raw::propose(&mut raw::connect(&site.address), &command);
    assert_eq!(answer[..3], [1, 3, 3], "refused as an unknown command");

    let error = client.call(nested(1_000)).unwrap_err();
    assert!(error.to_string().contains("nested") && !error.may_have_taken_effect(), "{error}");
    assert_eq!(accounts(&server), [(7, 1)]);
}

#[test]
fn fields_are_matched_by_name_and_an_unknown_one_is_refused() {
    let site = Site::new();
    let server = site.start("data");
    let client = site.client::<NewBank>();
    let deposit = |currency| NewOrder::Deposit { cents: 500, account: 7, currency };
    assert_eq!(client.call(deposit(None)), Ok(Reply::Done));
    // A client waits for an update of the server until its timeout.
    let impatient = client.with_timeout(Duration::from_secs(1));
    // On a busy machine, the timeout may pass in the middle of an attempt.
    wait_until("it is refused", || is_unknown(&impatient.call(deposit(Some("yen".into())))));
    assert_eq!(accounts(&server), [(7, 500)]);
    assert_eq!(client.read(|bank| (bank.interest, bank.accounts[&7])), Ok((0, 500)));

    // Serde reads a tagged enum from a buffer, and does not report which fields it has ignored.
    let mut login = json!({ "Event": { "type": "Login", "from": "::1", "data": 1 } });
    assert!(client.call(NewOrder::Echo(login.clone())).is_ok());
    login["Event"]["device"] = json!("phone");
    wait_until("it is refused", || is_unknown(&impatient.call(NewOrder::Echo(login.clone()))));
}

#[test]
fn commands_and_stored_replies_are_preserved_or_refused() {
    let site = Site::new();
    let server = site.start("data");
    let client = site.client::<Bank>();
    let login = |data| Reply::Event(Event::Login { from: [10, 0, 0, 1].into(), details: Details { data } });
    let nested = [None, Some(None), Some(Some(()))].map(Reply::Nested);
    let events = [None, Some(Value::Null), Some(json!({ "a": [1, -2.5, null] }))].map(login);
    let echo = |reply: &Reply| {
        assert_eq!(client.call(Order::Echo(reply.clone())).as_ref(), Ok(reply));
        site.send(&Order::Echo(reply.clone()))
    };
    let stored: Vec<_> = nested.iter().chain(&events).map(echo).collect();
    let refused = client.call(Order::Echo(Reply::Ambiguous(Number::Long(1))));
    assert!(matches!(refused, Err(CallError::Encoding(_))), "{refused:?}");

    wait_for_snapshots(&server);
    server.stop().unwrap();
    let _server = site.start("data");
    stored.iter().for_each(|order| site.send_again(order));
}

#[test]
fn a_reply_that_cannot_be_encoded_is_an_error_and_stops_nothing() {
    let site = Site::new();
    let server = site.start("data");
    let error = site.client::<Bank>().call(Order::Tip).unwrap_err();
    assert!(error.to_string().contains("was applied") && error.may_have_taken_effect(), "{error}");
    let second = site.send(&Order::Tip);
    let looked = site.client::<Bank>().query(Order::Tip);
    assert!(matches!(looked, Err(CallError::ReadFailed(_))), "{looked:?}");

    wait_for_snapshots(&server);
    assert_eq!(server.status().unwrap().counters.snapshots_failed, 0);
    server.stop().unwrap();
    let server = site.start("data");
    site.send_again(&second);
    assert_eq!(accounts(&server)[0], (0, 2), "each tip was applied once");
}
