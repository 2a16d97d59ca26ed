//! Runs the servers and the consumer as processes, and kills them while a client writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::PathBuf,
    process::{self, Child, Stdio},
    sync::mpsc::{self, Sender},
    thread,
    time::{Duration, Instant},
};

use quorate::{Client, Pending};
use quorate_events::Position;
use redb::Database;
use serde::{Deserialize, Serialize};

use crate::{
    Result,
    ledger::{Answer, Command, EVENTS, Ledger, Query},
    read_model::ReadModel,
    run_consumer, run_server,
};

/// The environment variable that gives a child process its [`Role`] and the [`Setup`].
const CHILD: &str = "WATCH_EXAMPLE_CHILD";

const TIMEOUT: Duration = Duration::from_secs(120);
const ACCOUNTS: u64 = 20;
const HOLD_TIME: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Role {
    Server(usize),
    Consumer,
}

const SERVERS: [Role; 3] = [Role::Server(0), Role::Server(1), Role::Server(2)];

#[derive(Serialize, Deserialize)]
struct Setup {
    directory: PathBuf,
    cluster: Vec<String>,
    url: String,
}

struct Processes {
    setup: Setup,
    children: BTreeMap<Role, Child>,
}

pub(crate) fn run() -> Result {
    if let Ok(child) = env::var(CHILD) {
        let (role, setup) = serde_json::from_str(&child)?;
        return run_child(role, &setup);
    }
    let directory = tempfile::tempdir()?;
    let receiver = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}/events", receiver.local_addr()?);
    let (sender, keys) = mpsc::channel();
    thread::spawn(move || receive_webhooks(&receiver, &sender));
    let setup = Setup { directory: directory.path().to_owned(), cluster: free_addresses()?, url };
    let client = Client::<Ledger>::builder(&setup.cluster).timeout(TIMEOUT).build();
    let mut processes = Processes { setup, children: BTreeMap::new() };

    processes.start(&SERVERS)?;
    write(&client, || Ok(()))?;
    println!("A consumer starts, and loads the balances.");
    write(&client, || processes.start(&[Role::Consumer]))?;
    wait_for_consumers(&client)?;
    println!("The consumer is killed, and restarts after more writes.");
    write(&client, || processes.kill(&[Role::Consumer]))?;
    write(&client, || processes.start(&[Role::Consumer]))?;
    println!("The leader is killed.");
    let leader = processes.leader(&client)?;
    write(&client, || processes.kill(&[leader]))?;
    processes.start(&[leader])?;
    println!("All servers are killed.");
    write(&client, || {
        processes.kill(&SERVERS)?;
        processes.start(&SERVERS)
    })?;

    let (balances, position) = wait_for_consumers(&client)?;
    processes.kill(&[Role::Consumer])?;
    let model = ReadModel::new(Database::open(processes.setup.read_model())?, 1)?;
    assert_eq!((model.balances()?, model.position()?), (balances, Some(position)));
    println!("The read model equals the ledger at position {position}.");
    let keys: Vec<String> = keys.try_iter().collect();
    let expected = (1..=position.number).map(|number| format!("main/webhook/{}-{number}", position.epoch));
    assert_eq!(keys.iter().cloned().collect::<BTreeSet<_>>(), expected.collect());
    println!("The webhook got all {} events, in {} requests.", position.number, keys.len());
    Ok(())
}

fn run_child(role: Role, setup: &Setup) -> Result {
    // The parent's end of the pipe closes when it exits.
    thread::spawn(|| {
        let _closed = io::stdin().read(&mut [0]);
        process::exit(0)
    });
    match role {
        Role::Server(number) => {
            let directory = setup.directory.join(number.to_string());
            run_server(&directory, &setup.cluster[number], &setup.cluster, &setup.url)
        }
        Role::Consumer => run_consumer(&setup.read_model(), &setup.cluster),
    }
}

/// Sends a deposit, a transfer and a hold for each account, and calls `meanwhile` in the middle.
fn write(client: &Client<Ledger>, meanwhile: impl FnOnce() -> Result) -> Result {
    let commands = (0..ACCOUNTS).flat_map(|account| {
        [
            Command::Deposit { account, amount: 100 },
            Command::Transfer { from: account, to: account * 7 % ACCOUNTS, amount: 30 },
            Command::Hold { account, amount: 50, duration: HOLD_TIME },
        ]
    });
    let commands: Vec<_> = commands.collect();
    let (before, during) = commands.split_at(commands.len() / 2);
    for command in before {
        client.call(command)?.map_err(|rejection| format!("{rejection:?}"))?;
    }
    let calls: Vec<Pending<_>> = during.iter().map(|command| client.call_async(command)).collect();
    meanwhile()?;
    for mut call in calls {
        call.wait(TIMEOUT)?.map_err(|rejection| format!("{rejection:?}"))?;
    }
    Ok(())
}

/// Waits until all holds have expired and both consumers have acknowledged every event. Returns the balances.
fn wait_for_consumers(client: &Client<Ledger>) -> Result<(BTreeMap<u64, u64>, Position)> {
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        let Answer::Balances { rows, position } =
            client.query(Query::Balances { after: None, count: 100 })?
        else {
            return Err("the ledger did not answer with balances".into());
        };
        // Each deposit of 100 leads to four events, the last of which is the expiry of a hold.
        let has_holds = rows.iter().map(|(_, balance)| balance).sum::<u64>() != position.number / 4 * 100;
        let status = EVENTS.status(client)?;
        let is_acknowledged = status.position == position && status.weight == 0 && status.backlogs.len() == 2;
        if position.number.is_multiple_of(4 * ACCOUNTS) && !has_holds && is_acknowledged {
            return Ok((rows.into_iter().collect(), position));
        }
        thread::sleep(Duration::from_millis(50));
    }
    Err("the consumers have not caught up".into())
}

/// Stands in for another service, and reports the idempotency key of each request.
fn receive_webhooks(listener: &TcpListener, keys: &Sender<String>) {
    for connection in listener.incoming().flatten() {
        // A request fails if its sender is killed, and the next leader retries it.
        let _failed = receive_webhook(&connection, keys);
    }
}

fn receive_webhook(mut connection: &TcpStream, keys: &Sender<String>) -> Result {
    let mut request = BufReader::new(connection);
    let mut headers = BTreeMap::new();
    for line in request.by_ref().lines().skip(1) {
        let line = line?;
        let Some((name, value)) = line.split_once(": ") else { break };
        headers.insert(name.to_owned(), value.to_owned());
    }
    let length = headers.get("Content-Length").ok_or("no length")?.parse()?;
    request.read_exact(&mut vec![0; length])?;
    keys.send(headers.remove("Idempotency-Key").ok_or("no key")?)?;
    Ok(connection.write_all(b"HTTP/1.1 204 No Content\r\nContent-Length: 0\r\n\r\n")?)
}

fn free_addresses() -> io::Result<Vec<String>> {
    let listeners = SERVERS.map(|_| TcpListener::bind("127.0.0.1:0"));
    listeners.into_iter().map(|listener| Ok(listener?.local_addr()?.to_string())).collect()
}

impl Setup {
    fn read_model(&self) -> PathBuf {
        self.directory.join("balances.redb")
    }
}

impl Processes {
    fn start(&mut self, roles: &[Role]) -> Result {
        for role in roles {
            let mut command = process::Command::new(env::current_exe()?);
            command.env(CHILD, serde_json::to_string(&(role, &self.setup))?);
            // A test binary must run only the test that calls `run`.
            #[cfg(test)]
            command.arg("no_event_is_lost_when_processes_are_killed");
            self.children.insert(*role, command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?);
        }
        Ok(())
    }

    /// Sends SIGKILL, and waits for the processes to exit.
    fn kill(&mut self, roles: &[Role]) -> Result {
        let mut children: Vec<_> = roles.iter().filter_map(|role| self.children.remove(role)).collect();
        for child in &mut children {
            child.kill()?;
        }
        for child in &mut children {
            child.wait()?;
        }
        Ok(())
    }

    fn leader(&self, client: &Client<Ledger>) -> Result<Role> {
        let status = client.admin().wait_until(|status| status.leader.is_some())?;
        let address = status.leader.and_then(|leader| status.servers.get(&leader)?.address.as_ref());
        let number = self.setup.cluster.iter().position(|server| Some(server) == address);
        Ok(Role::Server(number.ok_or("the leader is unknown")?))
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        let roles: Vec<_> = self.children.keys().copied().collect();
        let _gone = self.kill(&roles);
    }
}

#[cfg(test)]
#[test]
fn no_event_is_lost_when_processes_are_killed() -> Result {
    run()
}
