//! Auctions in simulated clusters. A server that was replaced continues to act as the leader until one of its writes is
//! refused.
//!
//! The simulated servers run the code of the example itself, with [`replay`].

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use quorate::{FencingToken, NodeId, Replicated, typed::CallError};
use quorate_examples::replay::replay;
use quorate_simulator::{
    Leadership, Random, Simulation,
    plan::Profile,
    typed::{Done, Step, Typed, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};

use crate::entities::{Auction, Living, Saved, Write};

const AUCTIONS: [&str; 2] = ["a painting", "a piano"];

/// A server that is the leader, or believes that it is.
struct Host {
    living: Living,
    /// The auction that gets a bid now.
    name: Option<&'static str>,
    answers: Vec<Result<Option<Auction>, CallError>>,
    /// The next write. `None` while the server waits for the answer.
    write: Option<Write>,
    /// Whether the server knows that another one has taken over.
    is_replaced: bool,
}

impl Host {
    /// Increases the price by 1 with the code of the example. Runs it up to the next write, or to the end. Returns the
    /// result at the end.
    fn go_on(&mut self) -> Option<Result<Option<Auction>, CallError>> {
        let (name, mut living) = (self.name?, self.living.clone());
        let raise = |auction: &mut Auction| auction.price += 1;
        match replay(&self.answers, |write| living.change(name, raise, write)) {
            Ok(result) => {
                (self.living, self.name) = (living, None);
                self.answers.clear();
                Some(result)
            }
            Err(write) => {
                self.write = Some(write);
                None
            }
        }
    }
}

/// All servers, and the answers to the bidders. Client 0 writes for node 1, client 1 for node 2, and so on.
struct Hosts {
    hosts: BTreeMap<NodeId, Host>,
    /// The token of the last leadership.
    latest: Option<FencingToken>,
    told: BTreeSet<(&'static str, u64)>,
    takes_all: bool,
    /// How often a server has learned from a refusal that another one had taken over.
    refusals: Rc<Cell<usize>>,
}

impl TypedWorkload for Hosts {
    type State = Planted;

    fn state(&self) -> Planted {
        Planted { saved: Saved::default(), takes_all: self.takes_all }
    }

    /// Servers ignore the end of their leadership, as if they were suspended at that moment.
    fn on_leadership(&mut self, node: NodeId, _now: Duration, leadership: Leadership, _random: &mut Random) {
        let Leadership::Started(token) = leadership else { return };
        self.latest = self.latest.max(Some(token));
        if self.hosts.get(&node).is_none_or(|host| host.living.turn.0 != token) {
            let living = Living::new(token, None);
            let host = Host { living, name: None, answers: Vec::new(), write: None, is_replaced: false };
            self.hosts.insert(node, host);
        }
    }

    fn next(&mut self, client: usize, _now: Duration, random: &mut Random) -> Step<Write> {
        let is_active = |host: &&mut Host| !host.is_replaced;
        let Some(host) = self.hosts.get_mut(&node_of(client)).filter(is_active) else { return Step::Pause };
        if host.name.is_none() {
            host.name = random.pick(&AUCTIONS).copied();
            host.go_on();
        }
        host.write.take().map_or(Step::Pause, Step::Call)
    }

    fn on_done(&mut self, done: Done<Planted>) {
        // The server may have become the leader again meanwhile. It then has no data from before.
        let is_same = |host: &&mut Host| host.living.turn.0 == done.command.turn.0;
        let Some(host) = self.hosts.get_mut(&node_of(done.client)).filter(is_same) else { return };
        host.answers.push(done.result);
        match host.go_on() {
            Some(Ok(Some(Auction { price, .. }))) => {
                let name = done.command.name;
                let name = AUCTIONS.into_iter().find(|auction| *auction == name).unwrap();
                assert!(self.told.insert((name, price)), "two bids of {price} for {name} were accepted");
            }
            Some(Ok(None)) => {
                let token = host.living.turn.0;
                assert!(self.latest > Some(token), "a write with the latest token, {token}, was refused");
                host.is_replaced = true;
                self.refusals.update(|refusals| refusals + 1);
            }
            Some(Err(_)) | None => {}
        }
    }

    fn check_end(&mut self, state: &Planted) -> Result<(), String> {
        for (name, price) in &self.told {
            let saved = state.saved.auctions[*name].price;
            if saved < *price {
                return Err(format!("a bid of {price} for {name} was accepted, and the price is {saved}"));
            }
        }
        Ok(())
    }
}

fn node_of(client: usize) -> NodeId {
    NodeId(client as u64 + 1)
}

/// The state of the example, with or without a bug.
#[derive(Clone, Serialize, Deserialize)]
struct Planted {
    saved: Saved,
    /// The bug: the state does not check tokens.
    takes_all: bool,
}

impl Replicated for Planted {
    type Command = Write;
    type Reply = Option<Auction>;

    fn apply(&mut self, write: Write) -> Option<Auction> {
        if self.takes_all {
            self.saved.turn = None;
        }
        self.saved.apply(write)
    }
}

fn short(simulation: Simulation) -> Simulation {
    simulation.profile(Profile::Sessions).nodes(3).fault_phase(Duration::from_secs(10)).clients(3)
}

fn hosts(takes_all: bool, refusals: &Rc<Cell<usize>>) -> Typed {
    let (hosts, told, refusals) = (BTreeMap::new(), BTreeSet::new(), Rc::clone(refusals));
    typed(Hosts { hosts, latest: None, told, takes_all, refusals })
}

#[test]
fn no_bid_is_lost_when_two_servers_have_an_auction() {
    let refusals = Rc::default();
    let checked = Simulation::check(1..=4, short, || hosts(false, &refusals));
    let refusals = refusals.get();
    println!("{checked}; {refusals} servers learned that another one had taken over");
    // The simulations must have caused enough faults and requests.
    assert!(checked.counts.faults() > 3 && refusals > 0, "{checked}, {refusals} refusals");
}

#[test]
fn a_state_that_takes_all_writes_is_found() {
    let workload = || hosts(true, &Rc::default());
    let (seed, violation) = Simulation::first_violation(1..=200, short, workload).unwrap();
    println!("seed {seed}: {violation}");
}

#[test]
fn a_write_that_comes_late_is_refused_though_its_server_still_leads() {
    let (saved, late) = (RefCell::new(Saved::default()), Cell::new(None));
    let mut living = Living::new((0, 1).into(), None);
    let bid = |auction: &mut Auction| auction.price += 1;
    let write = |write| Ok(saved.borrow_mut().apply(write));
    let is_held_up = |next: Write| {
        if next.new.is_none() {
            return write(next);
        }
        late.set(Some(next));
        Err(CallError::TimedOut)
    };
    living.change("a piano", bid, is_held_up).unwrap_err();
    // It is not known whether the bid was saved, so the auction is loaded again. The bid was not saved, and can no
    // longer be.
    assert_eq!(living.change("a piano", bid, write).unwrap().unwrap().price, 1);
    assert_eq!(living.change("a piano", bid, write).unwrap().unwrap().price, 2);
    assert!(write(late.take().unwrap()).unwrap().is_none());
    assert_eq!(saved.borrow().auctions["a piano"].price, 2);
}

#[test]
fn a_server_that_was_out_of_contact_goes_on_with_the_same_token() {
    let saved = RefCell::new(Saved::default());
    let mut before = None;
    for price in 1..=3 {
        let mut living = Living::new((0, 1).into(), before);
        let bid = |auction: &mut Auction| auction.price += 1;
        let auction = living.change("a piano", bid, |write| Ok(saved.borrow_mut().apply(write))).unwrap();
        assert_eq!(auction.expect("nobody else has led").price, price);
        before = Some(living);
    }
}
