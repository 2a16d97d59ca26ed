//! `quorate top`: shows a live table of all servers.

mod rates;
mod screen;

use std::{
    io::{self, IsTerminal as _},
    sync::mpsc::{Receiver, RecvTimeoutError, sync_channel},
    thread,
    time::{Duration, Instant},
};

use quorate::client::{Admin, Health, OperationError, ServerStatus};

use self::{
    rates::{Rates, Samples},
    screen::{Input, Screen},
};
use crate::{
    cluster::Cluster,
    connection::Connection,
    failure::Failure,
    terminal::{
        output::Output,
        table::{Table, UNKNOWN, latency, number, or_unknown},
    },
};

/// The answers of all servers, or the reason why none has answered.
type Answers = Result<Vec<ServerStatus>, OperationError>;

/// The columns that a narrow terminal does without, the least important first.
const OPTIONAL: [&str; 6] = ["applied/s", "address", "median", "reads/s", "disk 99 %", "99 %"];

/// How often the keyboard is checked.
const KEYS: Duration = Duration::from_millis(50);

pub(crate) fn run(
    connection: &Connection,
    every: Duration,
    count: Option<u64>,
    output: &mut Output,
) -> Result<(), Failure> {
    // If a server does not answer, the table must not wait long for it.
    let admin = connection.admin_with_short_timeout(every.max(Duration::from_secs(1)))?;
    // An error such as a wrong secret ends the command before a table is shown.
    admin.reports()?;
    let answers = poll(admin, every);
    let count = count.map_or(usize::MAX, |count| usize::try_from(count).unwrap_or(usize::MAX));
    if io::stdout().is_terminal() {
        return watch(&answers, count);
    }
    let mut samples = Samples::default();
    let width = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok()).unwrap_or(usize::MAX);
    let pages = answers.iter().map(|answers| Page::new(answers, &mut samples).text(width));
    // The first table has no rates, so it is left out.
    pages.skip(1).take(count).try_for_each(|page| output.line(format_args!("{page}\n")))
}

/// Asks all servers regularly from a separate thread, until the receiver is dropped.
fn poll(admin: Admin, every: Duration) -> Receiver<Answers> {
    let (sender, receiver) = sync_channel(0);
    thread::spawn(move || {
        loop {
            let began = Instant::now();
            if sender.send(admin.reports()).is_err() {
                return;
            }
            thread::sleep(every.saturating_sub(began.elapsed()));
        }
    });
    receiver
}

/// Shows the table on the terminal until the user ends it.
fn watch(answers: &Receiver<Answers>, mut count: usize) -> Result<(), Failure> {
    let (mut samples, mut screen) = (Samples::default(), Screen::open()?);
    let mut shown = Page::Message("asking the servers …".to_owned());
    let mut is_first = true;
    loop {
        screen.show(|width| shown.text(width))?;
        let news = loop {
            match screen.input()? {
                Some(Input::End) => return Ok(()),
                Some(Input::Resized) => break None,
                None => {}
            }
            match answers.recv_timeout(KEYS) {
                Ok(answers) => break Some(answers),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        };
        let Some(news) = news else { continue };
        shown = Page::new(news, &mut samples);
        if !std::mem::take(&mut is_first) {
            count -= 1;
            if count == 0 {
                return Ok(());
            }
        }
    }
}

/// What the command shows.
enum Page {
    Message(String),
    Servers(Cluster, Vec<Option<Rates>>),
}

impl Page {
    fn new(answers: Answers, samples: &mut Samples) -> Self {
        match answers.map(Cluster) {
            Ok(cluster) => {
                let rates = samples.add(&cluster);
                Self::Servers(cluster, rates)
            }
            Err(error) => Self::Message(error.to_string()),
        }
    }

    fn text(&self, width: usize) -> String {
        let (cluster, rates) = match self {
            Self::Message(message) => return wrap(message, width),
            Self::Servers(cluster, rates) => (cluster, rates),
        };
        let health = Health::of(&cluster.0);
        let mut table = table(cluster, rates, &health);
        table.fit(width, &OPTIONAL);
        let total = rates.iter().flatten().cloned().reduce(|total, rates| total.and(&rates));
        let [commands, median, slowest, queries, ..] = cells(total.as_ref());
        let load = format!("{commands} commands/s (median {median}, 99 % {slowest}), {queries} reads/s");
        let head = [cluster.headline(), health.to_string(), load].map(|line| wrap(&line, width)).join("\n");
        let problems = health.problems.iter().map(|problem| wrap(&format!("! {problem}"), width));
        [head, String::new(), table.to_string()].into_iter().chain(problems).collect::<Vec<_>>().join("\n")
    }
}

/// Breaks a line between its words, and indents the further lines.
fn wrap(line: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in line.split(' ') {
        match lines.last_mut() {
            Some(last) if last.chars().count() + word.chars().count() < width => last.extend([" ", word]),
            Some(_) => lines.push(format!("  {word}")),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

fn table(cluster: &Cluster, rates: &[Option<Rates>], health: &Health) -> Table {
    let mut table = Table::new([
        "server",
        "address",
        "role",
        ">commands/s",
        ">median",
        ">99 %",
        ">reads/s",
        ">applied/s",
        ">disk 99 %",
        ">behind",
        "state",
    ]);
    for (server, rates) in cluster.0.iter().zip(rates) {
        let [commands, median, slowest, queries, applied, disk] = cells(rates.as_ref());
        table.row([
            or_unknown(server.node.map(|node| format!("n{node}"))),
            server.address.clone(),
            server.report.as_ref().map_or("no answer", |report| &report.role).to_owned(),
            commands,
            median,
            slowest,
            queries,
            applied,
            disk,
            or_unknown(server.node.and_then(|node| health.behind.get(&node)).copied().map(number)),
            cluster.state(server),
        ]);
    }
    table
}

fn cells(rates: Option<&Rates>) -> [String; 6] {
    let Some(rates) = rates else { return std::array::from_fn(|_| UNKNOWN.to_owned()) };
    let time = |time: Option<Duration>| or_unknown(time.map(latency));
    [
        number(rates.commands),
        time(rates.command_times.quantile(0.5)),
        time(rates.command_times.quantile(0.99)),
        number(rates.queries),
        number(rates.applied),
        time(rates.write_times.quantile(0.99)),
    ]
}
