//! Tests states in which something happens after a certain time, even if no client sends a command.

use std::{fs, io::Read, time::Instant};

use quorate::{
    Consistency, Group,
    consensus::StateRole,
    typed::{self, Commit, DatabaseError, DatabaseSnapshot, OnDisk, OnDiskStateMachine},
};

use super::*;
use crate::wait::eventually;

/// Tokens that expire.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Tokens {
    now: Duration,
    /// The tokens, and the time at which each of them expires.
    tokens: Vec<(String, Duration)>,
}

#[derive(Serialize, Deserialize)]
struct Keep(String, Duration);

impl Replicated for Tokens {
    type Command = Keep;
    type Reply = ();

    fn apply(&mut self, Keep(token, lifetime): Keep) {
        self.tokens.push((token, self.now + lifetime));
    }

    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
        self.tokens.retain(|(_, end)| *end > self.now);
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.tokens.iter().map(|(_, end)| *end - self.now).min()
    }
}

const LIFETIME: Duration = Duration::from_secs(4);

/// The log's time is rounded down to this.
const RESOLUTION: Duration = Duration::from_millis(1);

/// Adds a token through `call`, and waits until it has expired on all replicas. `held` returns how many tokens they have.
/// It must neither wake a sleeping group nor send a command.
fn expires(call: impl FnOnce(Keep), held: impl Fn() -> usize, meanwhile: impl FnOnce()) {
    let kept = Instant::now();
    call(Keep("token".to_owned(), LIFETIME));
    meanwhile();
    wait_until("the token has expired", || held() == 0);
    assert!(kept.elapsed() >= LIFETIME, "it expired after {:?}", kept.elapsed());
}

fn held(server: &Server<Tokens>) -> usize {
    server.with_consistency(Consistency::Local).read(|tokens| tokens.tokens.len()).unwrap()
}

fn start_all(data: &Path) -> Vec<Server<Tokens>> {
    let addresses = free_addresses::<3>();
    let start = |address: &String| {
        let builder = server_in::<Tokens>(&directory(data, address), address).cluster(&addresses);
        // A stopped leader does not transfer its leadership, as if it had been killed.
        let builder = builder.configure(|config| config.node.stop_transfer_ticks = 0);
        builder.start(Tokens::default()).unwrap().with_timeout(PATIENCE)
    };
    thread::scope(|scope| {
        let starting: Vec<_> = addresses.iter().map(|address| scope.spawn(|| start(address))).collect();
        starting.into_iter().map(|server| server.join().unwrap()).collect()
    })
}

#[test]
fn a_value_expires_on_all_servers_although_nobody_calls_and_also_after_the_death_of_the_leader() {
    let data = tempfile::tempdir().unwrap();
    let mut servers = start_all(data.path());
    expires(|keep| servers[0].call(keep).unwrap(), || servers.iter().map(held).sum(), || ());

    let leads = |server: &Server<Tokens>| server.status().unwrap().core.role == StateRole::Leader;
    wait_until("one of the servers leads", || servers.iter().any(leads));
    let leader = servers.remove(servers.iter().position(leads).unwrap());
    expires(
        |keep| servers[0].call(keep).unwrap(),
        || servers.iter().map(held).sum(),
        || leader.stop().unwrap(),
    );
}

#[test]
fn a_group_that_sleeps_is_woken_when_a_value_expires() {
    let data = tempfile::tempdir().unwrap();
    let servers = start_all(data.path());
    let start = |server: &Server<Tokens>| {
        let group = server.group("tokens").timeout(PATIENCE).start(Tokens::default());
        group.unwrap().with_timeout(PATIENCE)
    };
    let groups: Vec<_> = servers.iter().map(start).collect();
    let held = |group: &Group<Tokens>| {
        group.with_consistency(Consistency::Local).read(|tokens| tokens.tokens.len()).unwrap()
    };
    let held = || groups.iter().map(held).sum();
    let all_sleep = || {
        let is_quiesced = |group: &Group<Tokens>| group.status().is_some_and(|status| status.is_quiesced);
        wait_until("the group sleeps", || groups.iter().all(is_quiesced));
    };
    expires(
        |keep| groups[0].call(keep).unwrap(),
        held,
        || {
            all_sleep();
            assert_eq!(held(), 3, "it sleeps although a value is going to expire");
        },
    );
    all_sleep();
}

/// Returns the time of the state, as a command sees it.
fn time_of_command(server: &Server<Tokens>) -> Duration {
    server.call(Keep("none".to_owned(), Duration::ZERO)).unwrap();
    server.read(|tokens| tokens.now).unwrap()
}

#[test]
fn time_stands_still_while_all_servers_are_down() {
    let data = tempfile::tempdir().unwrap();
    let start = || Server::open(data.path()).timeout(PATIENCE).start(Tokens::default()).unwrap();
    let (server, first) = (start(), Instant::now());
    let before = time_of_command(&server);
    server.stop().unwrap();
    let first = first.elapsed();
    thread::sleep(Duration::from_secs(2));
    let second = Instant::now();
    let passed = time_of_command(&start()) - before;
    let up = first + second.elapsed() + RESOLUTION;
    assert!(passed <= up, "{passed:?} have passed, but the server was running for only {up:?}");
}

#[test]
fn a_new_leader_counts_the_quiet_time_before_the_death_of_the_old_one() {
    const QUIET: Duration = Duration::from_secs(3);
    let data = tempfile::tempdir().unwrap();
    let mut servers = start_all(data.path());
    // On a busy machine, a follower may lose its leader for a while. That time does not count, so try again.
    let (before, sent) = eventually("a leader has stayed for the whole quiet time", || {
        let sent = Instant::now();
        let before = servers.iter().map(time_of_command).max().unwrap();
        let last = servers[0].status().unwrap().core.last_index;
        wait_until("all have the commands", || {
            servers.iter().all(|one| one.status().unwrap().core.applied >= last)
        });
        let changes = || servers.iter().map(|one| one.status().unwrap().counters.leader_changes).sum::<u64>();
        let earlier = changes();
        thread::sleep(QUIET);
        let have_leader = servers.iter().all(|one| one.status().unwrap().core.leader.is_some());
        (have_leader && changes() == earlier).then_some((before, sent))
    });
    let leads = |server: &Server<Tokens>| server.status().unwrap().core.role == StateRole::Leader;
    let leader = eventually("one of the servers leads", || servers.iter().position(leads));
    servers.remove(leader).stop().unwrap();
    let passed = time_of_command(&servers[0]) - before;
    assert!(QUIET * 9 / 10 <= passed && passed <= sent.elapsed() + RESOLUTION, "{passed:?} have passed");
}

/// The same state, stored in a file.
struct Stored {
    path: PathBuf,
    tokens: Tokens,
    metadata: std::collections::BTreeMap<u32, Vec<u8>>,
}

impl Stored {
    fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let path = directory.join("tokens");
        let (tokens, metadata) =
            if path.exists() { typed::decode(&fs::read(&path)?)? } else { Default::default() };
        Ok(Self { path, tokens, metadata })
    }
}

impl OnDiskStateMachine for Stored {
    type Command = Keep;
    type Reply = ();
    type View = Tokens;

    fn apply(&mut self, keep: Keep) -> Result<(), DatabaseError> {
        self.tokens.apply(keep);
        Ok(())
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.tokens.advance_time(passed);
        Ok(())
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.tokens.next_deadline()
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<()>, DatabaseError> {
        self.metadata.insert(key, metadata.to_vec());
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        Ok(fs::write(&self.path, typed::encode(&(self.tokens.clone(), self.metadata.clone()))?)?)
    }

    fn view(&self) -> Result<Tokens, DatabaseError> {
        Ok(self.tokens.clone())
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let tokens = typed::encode(&self.tokens)?;
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| output.write_all(&tokens))))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        self.tokens = typed::decode(&bytes)?;
        Ok(())
    }
}

/// After the restart, the server finds a token on its disk, and receives no commands.
#[test]
fn a_value_on_disk_expires_although_nobody_calls_and_also_after_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let start = || {
        let server = Server::open(data.path()).timeout(PATIENCE);
        let server = server.configure(|config| config.node.compact_after_bytes = 1);
        server.start(OnDisk::new(Stored::open)).unwrap()
    };
    let held = |server: &Server<OnDisk<Stored>>| {
        server.with_consistency(Consistency::Local).read(|stored| stored.tokens.len()).unwrap()
    };
    let server = start();
    expires(|keep| server.call(keep).unwrap(), || held(&server), || ());
    let kept = Instant::now();
    server.call(Keep("token".to_owned(), LIFETIME)).unwrap();
    server.stop().unwrap();
    let server = start();
    wait_until("the token has expired", || server.read(|stored| stored.tokens.is_empty()).unwrap());
    assert!(kept.elapsed() >= LIFETIME, "it was gone after {:?}", kept.elapsed());
}
