//! `quorate top`: shows a live table of all servers.

mod rates;
mod screen;

use std::{
    io::{self, IsTerminal as _},
    sync::mpsc::{Receiver, RecvTimeoutError, sync_channel},
    thread,
    time::{Duration, Instant},
};

use quorate::client::{Admin, OperationError, ServerStatus};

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
    let pages = answers.iter().map(|answers| page(answers, &mut samples));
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
    let mut shown = String::from("asking the servers …");
    let mut is_first = true;
    loop {
        screen.show(&shown)?;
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
        shown = page(news, &mut samples);
        if !std::mem::take(&mut is_first) {
            count -= 1;
            if count == 0 {
                return Ok(());
            }
        }
    }
}

fn page(answers: Answers, samples: &mut Samples) -> String {
    let cluster = match answers {
        Ok(servers) => Cluster(servers),
        Err(error) => return format!("{error}"),
    };
    let rates = samples.add(&cluster);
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
    for (server, rates) in cluster.0.iter().zip(&rates) {
        let member = cluster.member(server.node);
        let role = server.report.as_ref().map_or("no answer", |report| &report.role);
        let [commands, median, slowest, queries, applied, disk] = cells(rates.as_ref());
        table.row([
            or_unknown(server.node.map(|node| format!("n{node}"))),
            server.address.clone(),
            role.to_owned(),
            commands,
            median,
            slowest,
            queries,
            applied,
            disk,
            or_unknown(member.and_then(|member| member.behind).map(number)),
            member
                .map(|member| member.state.clone())
                .filter(|state| state != "this node")
                .unwrap_or_default(),
        ]);
    }
    let total = rates.into_iter().flatten().reduce(|total, rates| total.and(&rates));
    let [commands, median, slowest, queries, ..] = cells(total.as_ref());
    let problems: String = cluster.problems().iter().map(|problem| format!("\n! {problem}")).collect();
    let head = cluster.headline();
    format!(
        "{head}\n{commands} commands/s (median {median}, 99 % {slowest}), {queries} reads/s\n\n{table}{problems}"
    )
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
