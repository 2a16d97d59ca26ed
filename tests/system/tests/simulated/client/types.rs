//! Tests serde types as commands, replies and states, including version skew between clients and servers.

use std::{collections::BTreeMap, net::IpAddr, path::Path};

use quorate::{GroupId, Replicated, internals::Load, recovery::Backup};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{RejectionReason::UnknownCommand, *};
use crate::support::repeated::Repeated;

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
    type Query = ();
    type Answer = Number;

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

    fn query(&self, (): ()) -> Number {
        Number::Long(1)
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
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _order: NewOrder) -> Reply {
        Reply::Done
    }

    fn query(&self, (): ()) {}
}

/// Starts a server that takes a snapshot after every few commands.
fn start_bank(directory: &str) -> Server<Bank> {
    let builder =
        server_in(Path::new(directory), ADDRESS).configure(|config| config.node.compact_after_bytes = 500);
    builder.start(Bank { owners: vec!["Ann".into()], ..Bank::default() }).unwrap()
}

fn send(order: &Order) -> Repeated {
    Repeated::send(&[ADDRESS.to_owned()], Some(secret()), GroupId::MAIN, order)
}

fn send_again(order: &Repeated) {
    order.expect_first_reply(&[ADDRESS.to_owned()], GroupId::MAIN);
}

/// Sends commands until two more snapshots were made or have failed. So one of them has begun after this call.
fn wait_for_snapshots(server: &Server<Bank>) {
    let count =
        || server.status().map(|it| it.counters.snapshots_created + it.counters.snapshots_failed).unwrap();
    let before = count();
    wait_until("snapshots are taken", || {
        server.call(Order::Deposit { account: 1, cents: 1 }).unwrap();
        count() >= before + 2
    });
}

fn accounts(server: &Server<Bank>) -> Vec<(u32, u32)> {
    server.read(|bank| bank.accounts.clone().into_iter().collect()).unwrap()
}

#[test]
fn skipped_field_survives_a_restart_and_a_backup() {
    simulate(|| {
        let server = start_bank("/first");
        for note in [Some("audit".to_owned()), None] {
            server.call(Order::Note(note)).unwrap();
            wait_for_snapshots(&server);
        }
        assert_eq!(server.status().unwrap().counters.snapshots_failed, 0);
        let bank = server.read(Bank::clone).unwrap();
        server.admin().backup("/backup").wait(TIMEOUT).unwrap();
        server.stop().unwrap();

        Backup::open("/backup").unwrap().restore("/restored", |_| {}).unwrap();
        for directory in ["/first", "/restored"] {
            assert_eq!(start_bank(directory).read(Bank::clone).unwrap(), bank, "{directory}");
        }
    });
}

#[test]
fn undecodable_state_blocks_compaction_and_backup() {
    simulate(|| {
        let server = start_bank("/data");
        wait_for_snapshots(&server);
        server.call(Order::Owners(Vec::new())).unwrap();
        wait_for_snapshots(&server);
        assert!(server.status().unwrap().counters.snapshots_failed > 0);

        let error = server.admin().backup("/backup").wait(TIMEOUT).unwrap_err().to_string();
        assert!(error.contains("Bank") && error.contains("missing field `owners`"), "{error}");
        assert!(!files::exists(Path::new("/backup")));

        let bank = server.read(Bank::clone).unwrap();
        server.stop().unwrap();
        assert_eq!(start_bank("/data").read(Bank::clone).unwrap(), bank);
    });
}

#[test]
fn command_that_is_nested_too_deeply_is_rejected() {
    simulate(|| {
        let (server, client) = (start_bank("/data"), client::<Bank>(&[ADDRESS]));
        let deposit = || Order::Deposit { account: 7, cents: 1 };
        let nested = |depth| (0..depth).fold(deposit(), |order, _| Order::Batch(vec![order]));

        // A client with another encoder sends 100 KB of nested batches.
        let [inner, outer] = [0, 1].map(|depth| quorate::state::encode(&nested(depth)).unwrap());
        let level = &outer[1..=outer.len() - inner.len()];
        let command = [&inner[..1], &level.repeat(100_000 / level.len()), &inner[1..]].concat();
        // Each batch adds two levels to the deposit's two.
        assert_eq!(client.call(nested(49)), Ok(Reply::Done));
        for command in [command.into(), quorate::state::encode(&nested(50)).unwrap()] {
            let mut connection = costly::connect(ADDRESS);
            connection.send_load(GroupId::MAIN, Load::Command, &command, 1).unwrap();
            let (_, verdict) = connection.receive().unwrap();
            assert!(format!("{verdict:?}").contains("does not recognize this command"), "{verdict:?}");
        }

        for depth in [50, 1_000] {
            let error = client.call(nested(depth)).unwrap_err();
            assert!(error.to_string().contains("nested") && !error.may_have_taken_effect(), "{error}");
        }
        assert_eq!(accounts(&server), [(7, 1)]);
    });
}

#[test]
fn fields_are_matched_by_name_and_an_unknown_one_is_rejected() {
    simulate(|| {
        let (server, client) = (start_bank("/data"), client::<NewBank>(&[ADDRESS]));
        let deposit = |currency| NewOrder::Deposit { cents: 500, account: 7, currency };
        assert_eq!(client.call(deposit(None)), Ok(Reply::Done));
        // A client waits for an update of the server until its timeout.
        let rejected = |it| {
            rejection_reason(&takes_ms(1_000..1_001, || client.call_async(it).wait(SECOND).unwrap_err()))
        };
        assert_eq!(rejected(deposit(Some("yen".into()))), Some(UnknownCommand));
        assert_eq!(accounts(&server), [(7, 500)]);
        assert_eq!(client.read(|bank| (bank.interest, bank.accounts[&7])), Ok((0, 500)));

        // Serde reads a tagged enum from a buffer, and does not report which fields it has ignored.
        let mut login = json!({ "Event": { "type": "Login", "from": "::1", "data": 1 } });
        assert!(client.call(NewOrder::Echo(login.clone())).is_ok());
        login["Event"]["device"] = json!("phone");
        assert_eq!(rejected(NewOrder::Echo(login)), Some(UnknownCommand));
    });
}

/// Declares a state machine that counts its commands. They and the queries have a tag, and a field with these attributes.
macro_rules! release {
    ($name:ident, $request:ident, $(#[$attribute:meta])* $field:ident) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        struct $name(u32);

        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum $request {
            Label {
                $(#[$attribute])*
                $field: Vec<String>,
            },
        }

        impl Replicated for $name {
            type Command = Vec<$request>;
            type Reply = ();
            type Query = $request;
            type Answer = u32;

            fn apply(&mut self, _labels: Vec<$request>) {
                self.0 += 1;
            }

            fn query(&self, _label: $request) -> u32 {
                self.0
            }
        }
    };
}

release!(Original, OriginalLabel, tags);
release!(
    Omitting,
    OmittingLabel,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tags
);
release!(
    Aliased,
    AliasedLabel,
    #[serde(alias = "tags")]
    names
);
release!(
    Unaware,
    UnawareLabel,
    #[serde(default)]
    names
);

const NO_TAGS: OriginalLabel = OriginalLabel::Label { tags: Vec::new() };

#[test]
fn server_logs_the_unknown_field_of_a_request_once() {
    simulate(|| {
        let log = Log::default();
        let _server = server(ADDRESS).logger(log.logger()).start(Omitting::default()).unwrap();
        let client = client::<Original>(&[ADDRESS]).with_timeout(SECOND);
        // The client retries both requests until its timeout.
        assert_eq!(rejection_reason(&client.call(vec![NO_TAGS]).unwrap_err()), Some(UnknownCommand));
        assert_eq!(rejection_reason(&client.query(NO_TAGS).unwrap_err()), Some(UnknownCommand));
        let logged = ["a client's command", "a client's query", "unknown field `tags`"];
        assert_eq!(logged.map(|text| log.count(text)), [1, 1, 2], "{:?}", log.lines());
    });
}

#[test]
fn logged_command_is_applied_despite_a_new_attribute_and_halts_only_if_its_field_is_unknown() {
    simulate(|| {
        server(ADDRESS).start(Original::default()).unwrap().call(vec![NO_TAGS]).unwrap();
        let unaware = server(ADDRESS).start(Unaware::default()).unwrap();
        let failure = eventually("the replica halts", || unaware.status()?.failure);
        assert!(failure.to_string().contains("unknown field `tags`"), "{failure}");
        drop(unaware);
        assert_eq!(server(ADDRESS).start(Omitting::default()).unwrap().read(|it| it.0), Ok(1));
        assert_eq!(server(ADDRESS).start(Aliased::default()).unwrap().read(|it| it.0), Ok(1));
    });
}

#[test]
fn commands_and_stored_replies_are_preserved_or_rejected() {
    simulate(|| {
        let (server, client) = (start_bank("/data"), client::<Bank>(&[ADDRESS]));
        let login = |data| Reply::Event(Event::Login { from: [10; 4].into(), details: Details { data } });
        let nested = [None, Some(None), Some(Some(()))].map(Reply::Nested);
        let events = [None, Some(Value::Null), Some(json!({ "a": [1, -2.5, null] }))].map(login);
        let echo = |reply: &Reply| {
            assert_eq!(client.call(Order::Echo(reply.clone())).as_ref(), Ok(reply));
            send(&Order::Echo(reply.clone()))
        };
        let stored: Vec<_> = nested.iter().chain(&events).map(echo).collect();
        let rejected = client.call(Order::Echo(Reply::Ambiguous(Number::Long(1))));
        assert!(matches!(rejected, Err(CallError::Encoding(_))), "{rejected:?}");

        wait_for_snapshots(&server);
        server.stop().unwrap();
        let _server = start_bank("/data");
        stored.iter().for_each(send_again);
    });
}

#[test]
fn unencodable_reply_fails_only_its_call() {
    simulate(|| {
        let (server, client) = (start_bank("/data"), client::<Bank>(&[ADDRESS]));
        let error = client.call(Order::Tip).unwrap_err();
        assert!(error.to_string().contains("was applied") && error.may_have_taken_effect(), "{error}");
        let second = send(&Order::Tip);
        let looked = client.query(());
        assert!(matches!(looked, Err(CallError::ReadFailed(_))), "{looked:?}");

        wait_for_snapshots(&server);
        assert_eq!(server.status().unwrap().counters.snapshots_failed, 0);
        server.stop().unwrap();
        let server = start_bank("/data");
        send_again(&second);
        assert_eq!(accounts(&server)[0], (0, 2), "each tip was applied once");
    });
}
