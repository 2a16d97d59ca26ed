//! A bank in two releases, and a read model of it. The second release charges a fee, and adopts a log if it has none.

use std::{collections::BTreeMap, fmt::Debug, marker::PhantomData, ops::Bound, time::Duration};

use quorate::{GroupApi, Replicated};
use quorate_events::{
    EventCommand, EventError, EventLog, EventPage, EventQuery, EventSource, Limit, Position,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(super) const MODEL: &str = "model";
pub(super) const WEBHOOK: &str = "webhook";

/// Identifies an event independently of the log: the epoch, and a number that the client chose.
pub(super) type Id = (u64, u64);

pub(super) type Balances = BTreeMap<u32, i64>;

/// The event of the first release.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Old {
    id: Id,
    previous: Id,
    from: u32,
    to: u32,
    amount: i64,
    memo: String,
}

/// The event of the second release.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct New {
    pub(super) id: Id,
    /// The event before this one, or `(0, 0)`.
    pub(super) previous: Id,
    from: u32,
    to: u32,
    amount: i64,
    pub(super) memo: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fee: Option<i64>,
}

pub(super) trait Event:
    Clone + Debug + Serialize + DeserializeOwned + Send + Sync + From<New> + Into<New> + 'static
{
    const VERSION: u32;

    fn changes(&self) -> [(u32, i64); 2] {
        let New { from, to, amount, fee, .. } = self.clone().into();
        [(from, -amount - fee.unwrap_or(0)), (to, amount)]
    }
}

impl Event for Old {
    const VERSION: u32 = 1;
}

impl Event for New {
    const VERSION: u32 = 2;
}

impl New {
    pub(super) fn of(payment: &Payment) -> Self {
        let Payment { number, from, to, amount, memo_bytes, .. } = *payment;
        Self { id: (0, number), previous: (0, 0), from, to, amount, memo: "x".repeat(memo_bytes), fee: None }
    }
}

impl From<New> for Old {
    fn from(New { id, previous, from, to, amount, memo, .. }: New) -> Self {
        Self { id, previous, from, to, amount, memo }
    }
}

impl From<Old> for New {
    fn from(Old { id, previous, from, to, amount, memo }: Old) -> Self {
        Self { id, previous, from, to, amount, memo, fee: None }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Bank<E> {
    pub(super) balances: Balances,
    /// The payments that are returned at a time, under that time and their number.
    holds: BTreeMap<(Duration, u64), Payment>,
    now: Duration,
    epoch: u64,
    pub(super) last: Id,
    fee: Option<i64>,
    pub(super) epochs: Epochs,
    pub(super) events: Option<EventLog<E>>,
}

/// What the bank passes to its log's `begin_epoch`.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Epochs {
    All,
    None,
    Constant,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(super) struct Payment {
    /// Even, because the return of a hold takes the next number.
    pub(super) number: u64,
    pub(super) from: u32,
    pub(super) to: u32,
    pub(super) amount: i64,
    pub(super) memo_bytes: usize,
    /// The payment is returned after this time.
    pub(super) hold: Option<Duration>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Command {
    Pay(Vec<Payment>),
    /// Stands for a release that fixes a forgotten `begin_epoch`.
    ForwardEpochs,
    Events(EventCommand),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Query {
    /// Pads each row with `padding` bytes.
    Balances {
        after: Option<u32>,
        count: usize,
        padding: usize,
    },
    Events(EventQuery),
}

#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Balances { rows: Vec<(u32, i64, String)>, position: Option<Position> },
    Events(EventPage),
}

impl Answer {
    pub(super) fn into_page(self) -> Option<EventPage> {
        if let Self::Events(page) = self { Some(page) } else { None }
    }
}

impl<E: Event> Bank<E> {
    pub(super) const EVENTS: EventSource<Self, E> =
        EventSource::new(Command::Events, Query::Events, Answer::Events, Answer::into_page);

    pub(super) fn new(events: Option<EventLog<E>>) -> Self {
        Self {
            balances: Balances::new(),
            holds: BTreeMap::new(),
            now: Duration::ZERO,
            epoch: 0,
            last: (0, 0),
            fee: None,
            epochs: Epochs::All,
            events,
        }
    }

    pub(super) fn with_limit(limit: Limit) -> Self {
        Self::new(Some(EventLog::new(limit)))
    }

    fn pay(&mut self, payment: &Payment) {
        let Payment { number, from, to, hold, .. } = *payment;
        let id = (self.epoch, number);
        let event = E::from(New { id, previous: self.last, fee: self.fee, ..New::of(payment) });
        add(&mut self.balances, event.changes());
        if let Some(events) = &mut self.events {
            events.push(event);
            self.last = id;
        }
        if let Some(hold) = hold {
            let returned = Payment { number: number + 1, from: to, to: from, hold: None, ..*payment };
            self.holds.insert((self.now + hold, number), returned);
        }
    }
}

impl<E: Event> Default for Bank<E> {
    fn default() -> Self {
        Self::new(Some(EventLog::default()))
    }
}

impl<E: Event> Replicated for Bank<E> {
    type Command = Command;
    /// `false` if the log is full.
    type Reply = bool;
    type Query = Query;
    type Answer = Answer;

    const VERSION: u32 = E::VERSION;

    fn apply(&mut self, command: Command) -> bool {
        match (command, &mut self.events) {
            (Command::Pay(_), Some(events)) if events.is_full() => return false,
            (Command::Pay(payments), _) => payments.iter().for_each(|payment| self.pay(payment)),
            (Command::Events(command), Some(events)) => events.apply(command),
            (Command::Events(_), None) => {}
            (Command::ForwardEpochs, _) => self.epochs = Epochs::All,
        }
        true
    }

    fn query(&self, query: Query) -> Answer {
        match query {
            Query::Balances { after, count, padding } => balances_page(
                &self.balances,
                after,
                count,
                padding,
                self.events.as_ref().map(EventLog::position),
            ),
            Query::Events(query) => {
                Answer::Events(self.events.as_ref().map_or(EventPage::NO_LOG, |events| events.query(query)))
            }
        }
    }

    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
        while let Some(hold) = self.holds.first_entry().filter(|hold| hold.key().0 <= self.now) {
            let returned = hold.remove();
            self.pay(&returned);
        }
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.holds.keys().next().map(|(expiry, _)| expiry.saturating_sub(self.now))
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
        match (&mut self.events, self.epochs) {
            (Some(events), Epochs::All) => events.begin_epoch(epoch),
            (Some(events), Epochs::Constant) => events.begin_epoch(1),
            (None, _) | (_, Epochs::None) => {}
        }
    }

    fn begin_version(&mut self, _version: u32) {
        self.fee = Some(1);
        self.events.get_or_insert_with(|| EventLog::default().with_consumer(WEBHOOK));
    }
}

pub(super) fn balances_page(
    balances: &Balances,
    after: Option<u32>,
    count: usize,
    padding: usize,
    position: Option<Position>,
) -> Answer {
    let rows =
        balances.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).take(count);
    let rows = rows.map(|(account, balance)| (*account, *balance, " ".repeat(padding))).collect();
    Answer::Balances { rows, position }
}

pub(super) fn add(balances: &mut Balances, changes: impl IntoIterator<Item = (u32, i64)>) {
    for (account, change) in changes {
        *balances.entry(account).or_default() += change;
    }
}

/// What a consumer has stored.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Model {
    pub(super) balances: Balances,
    pub(super) position: Position,
}

impl Model {
    pub(super) const EMPTY: Self = Self { balances: Balances::new(), position: Position::START };

    pub(super) fn apply(&mut self, events: &[(Position, impl Event)]) {
        for (position, event) in events {
            assert_eq!(position.number, self.position.number + 1);
            add(&mut self.balances, event.changes());
            self.position = *position;
        }
    }
}

/// How a [`Model`] is loaded.
pub(super) struct Loader<E> {
    pub(super) count: usize,
    pub(super) padding: usize,
    /// A bug: replays an event for both accounts, or for neither.
    pub(super) checks_only_payer: bool,
    pub(super) event: PhantomData<E>,
}

impl<E: Event> Loader<E> {
    pub(super) const fn new(count: usize) -> Self {
        Self { count, padding: 0, checks_only_payer: false, event: PhantomData }
    }

    /// Loads the balances, and calls `after_query` between each page's query and its replay.
    pub(super) fn load<S: quorate::state::State<Query = Query, Answer = Answer>>(
        &self,
        source: EventSource<S, E>,
        group: &impl GroupApi<S>,
        mut after_query: impl FnMut(),
    ) -> Result<Model, EventError> {
        let mut load = source.load(group, MODEL)?;
        let mut balances = Balances::new();
        loop {
            let query =
                Query::Balances { after: load.last_key().copied(), count: self.count, padding: self.padding };
            let Answer::Balances { rows, position } = group.query(query)? else { panic!("no balances") };
            after_query();
            let replay = load.add_page(position.unwrap(), rows.last().map(|(account, ..)| *account))?;
            for changes @ [(payer, _), _] in replay.events.iter().map(Event::changes) {
                let applies =
                    |account| replay.applies_to(&if self.checks_only_payer { payer } else { account });
                add(&mut balances, changes.into_iter().filter(|(account, _)| applies(*account)));
            }
            balances.extend(rows.into_iter().map(|(account, balance, _)| (account, balance)));
            if let Some(position) = load.position() {
                return Ok(Model { balances, position });
            }
        }
    }
}
