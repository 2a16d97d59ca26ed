//! Tests state machine timers, which must fire even if no client sends a command.

use std::{
    collections::BTreeMap,
    io::Read,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate::{
    Consistency, GroupId, LocalGroup, Replicated, Server,
    internals::sessions::SessionCommand,
    state::{self, Commit, DatabaseError, DatabaseSnapshot, OnDisk, OnDiskStateMachine, State},
    tcp::TcpOptions,
};
use quorate_simulator::os::{Process, fs};
use serde::{Deserialize, Serialize};

use crate::support::{
    files::{exists, write},
    repeated::{Repeated, commit},
    *,
};

/// Tokens that expire.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Tokens {
    now: Duration,
    /// The time at which each token expires.
    ends: Vec<Duration>,
}

impl Replicated for Tokens {
    /// Adds a token with this lifetime.
    type Command = Duration;
    /// The time of the state.
    type Reply = Duration;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, lifetime: Duration) -> Duration {
        self.ends.push(self.now + lifetime);
        self.now
    }

    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
        self.ends.retain(|end| *end > self.now);
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.ends.iter().map(|end| *end - self.now).min()
    }

    fn query(&self, (): ()) {}
}

const LIFETIME: Duration = Duration::from_secs(4);

/// Allows for a failover, or for a tick and a commit.
const DELAY: Duration = Duration::from_millis(75);

/// Returns the number of tokens of a replica. This does not wake a sleeping group.
fn held<S: State<View = Tokens>>(replica: &LocalGroup<S>) -> usize {
    replica.with_consistency(Consistency::Local).read(|tokens| tokens.ends.len()).unwrap()
}

/// Checks that the token that was added at `begin` expires on all replicas, with at most this delay.
#[track_caller]
fn assert_expires(begin: Instant, held: impl Fn() -> usize, delay: Duration) {
    wait_until("the token has expired", || held() == 0);
    assert_between(begin.elapsed(), LIFETIME, LIFETIME + delay);
}

/// Adds a token, and returns the instant before that.
fn add_token<S: State<Command = Duration>>(group: &LocalGroup<S>) -> Instant {
    let begin = Instant::now();
    group.call(LIFETIME).unwrap();
    begin
}

/// Starts three servers. A leader that is stopped does not transfer its leadership, as if it were killed.
fn abrupt_cluster() -> Vec<Server<Tokens>> {
    let servers = cluster_with::<Tokens, 3>(&addresses(), |config| config.node.stop_transfer_ticks = 0);
    servers.iter().for_each(|server| server.read(|_| ()).unwrap());
    servers.into()
}

#[test]
fn value_expires_without_commands_even_after_the_leader_fails() {
    simulate(|| {
        let mut servers = abrupt_cluster();
        assert_expires(add_token(&servers[0]), || servers.iter().map(|it| held(it)).sum(), DELAY);
        let leader = servers.remove(leader(&servers));
        let begin = add_token(&servers[0]);
        leader.stop().unwrap();
        assert_expires(begin, || servers.iter().map(|it| held(it)).sum(), 2 * DELAY);
    });
}

#[test]
fn value_expires_at_its_deadline_with_one_timestamp() {
    simulate(|| {
        let servers = abrupt_cluster();
        let groups: Vec<_> =
            servers.iter().map(|it| it.group("tokens").start(Tokens::default()).unwrap()).collect();
        for group in [&servers[0], &servers[1], &groups[0]] {
            // The last lifetime is long enough for the named group to quiesce.
            for lifetime in [0, 3_500, 12_000, 47_000, 77_300, 160_000, 4_000_000].map(Duration::from_micros)
            {
                group.call(Duration::ZERO).unwrap();
                sleep(200 * MILLISECOND);
                let last_index = || group.status().unwrap().core.last_index.0;
                let before = last_index();
                let sent = Instant::now();
                group.call(lifetime).unwrap();
                if lifetime > 5 * MILLISECOND {
                    sleep((lifetime - MILLISECOND).saturating_sub(sent.elapsed()));
                    assert_eq!(held(group), 1, "{lifetime:?}");
                }
                sleep((lifetime + 5 * MILLISECOND).saturating_sub(sent.elapsed()));
                assert_eq!(group.read(|tokens| tokens.ends.len()), Ok(0), "{lifetime:?}");
                sleep(200 * MILLISECOND);
                // A comparison of the replicas may add an entry.
                assert!((2..=3).contains(&(last_index() - before)), "{lifetime:?}");
            }
        }
    });
}

/// A state machine whose deadline is always due.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Overdue;

impl Replicated for Overdue {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn time_until_deadline(&self) -> Option<Duration> {
        Some(Duration::ZERO)
    }

    fn query(&self, (): ()) {}
}

#[test]
fn deadline_that_stays_due_is_retried_once_per_tick() {
    simulate(|| {
        let server = server("127.0.0.1:7000").start(Overdue).unwrap();
        server.call(()).unwrap();
        sleep(SECOND);
        let last_index = || server.status().unwrap().core.last_index.0;
        let before = last_index();
        sleep(100 * quorate::node::Options::default().tick);
        assert!((99..=103).contains(&(last_index() - before)), "{} entries", last_index() - before);
    });
}

#[test]
fn quiesced_group_is_woken_when_a_value_expires() {
    simulate(|| {
        let servers = abrupt_cluster();
        let start = |server: &Server<_>| server.group("tokens").start(Tokens::default()).unwrap();
        let groups: Vec<_> = servers.iter().map(start).collect();
        let all_sleep = || groups.iter().all(|group| group.status().unwrap().is_quiesced);
        groups[0].read(|_| ()).unwrap();
        let begin = add_token(&groups[0]);
        wait_until("the group sleeps", all_sleep);
        assert_eq!(
            groups.iter().map(held).sum::<usize>(),
            3,
            "it sleeps although a value is going to expire"
        );
        assert_expires(begin, || groups.iter().map(held).sum(), 2 * DELAY);
        wait_until("the group sleeps again", all_sleep);
    });
}

#[test]
fn log_time_pauses_while_all_servers_are_down() {
    simulate(|| {
        let start = || server("127.0.0.1:7000").start(Tokens::default()).unwrap();
        let server = start();
        let before = server.call(LIFETIME).unwrap();
        // No timestamp is due in this time, so only the one that a leader writes when it stops can record it.
        sleep(SECOND);
        server.stop().unwrap();
        sleep(2 * SECOND);
        assert_between(start().call(LIFETIME).unwrap() - before, SECOND - DELAY, SECOND + DELAY);
    });
}

#[test]
fn log_time_includes_idle_period_before_failover() {
    simulate(|| {
        let mut servers = abrupt_cluster();
        let (sent, before) = (Instant::now(), servers[0].call(Duration::ZERO).unwrap());
        sleep(3 * SECOND);
        servers.remove(leader(&servers)).stop().unwrap();
        let passed = servers[0].call(Duration::ZERO).unwrap() - before;
        // The log's time is rounded to milliseconds.
        assert_between(passed, 3 * SECOND - DELAY, sent.elapsed() + MILLISECOND);
    });
}

#[test]
fn lease_expires_during_idle_rolling_restarts() {
    const LEASE: Duration = Duration::from_secs(15);
    simulate(|| {
        let addresses = addresses();
        let mut servers = cluster_with::<Tokens, 3>(&addresses, |_| {});
        let begin = Instant::now();
        servers[0].call(LEASE).unwrap();
        for at in (0..3).cycle() {
            servers[at].stop().unwrap();
            servers[at] = server(&addresses[at]).start(Tokens::default()).unwrap();
            sleep(SECOND);
            if servers[at].read(|tokens| tokens.ends.is_empty()).unwrap() {
                break;
            }
            assert!(begin.elapsed() < LEASE + SECOND, "the lease is still held");
        }
        assert!(begin.elapsed() >= LEASE, "the lease has ended early");
    });
}

/// Returns the greatest age of the clock that queries see during `period`. The clock was `start` at `begin`.
fn oldest_clock(
    group: &LocalGroup<Tokens>,
    (begin, start): (Instant, Duration),
    period: Duration,
) -> Duration {
    let mut oldest = Duration::ZERO;
    let end = Instant::now() + period;
    while Instant::now() < end {
        let seen = group.read(|tokens| tokens.now).unwrap();
        oldest = oldest.max((start + begin.elapsed()).saturating_sub(seen));
        sleep(100 * MILLISECOND);
    }
    oldest
}

#[test]
fn clock_of_a_query_is_as_old_as_the_last_timestamp_but_a_command_gets_the_exact_time() {
    simulate(|| {
        let server = lone_server().start(Tokens::default()).unwrap();
        let start = server.call(1_000 * SECOND).unwrap();
        let begin = Instant::now();
        assert_between(
            oldest_clock(&server, (begin, start), 50 * SECOND),
            4_800 * MILLISECOND,
            5 * SECOND + DELAY,
        );
        assert_between(oldest_clock(&server, (begin, start), 50 * SECOND), 8 * SECOND, 10 * SECOND);
        let passed = server.call(Duration::ZERO).unwrap() - start;
        assert!(passed.abs_diff(begin.elapsed()) < 10 * MILLISECOND, "{passed:?}");
    });
}

#[test]
fn clock_of_a_query_stands_still_in_a_quiesced_group_without_a_deadline() {
    simulate(|| {
        let server = lone_server().start(Tokens::default()).unwrap();
        let group = server.group("tokens").start(Tokens::default()).unwrap();
        let start = group.call(MILLISECOND).unwrap();
        sleep(30 * SECOND);
        assert!(group.status().unwrap().is_quiesced);
        assert!(group.read(|tokens| tokens.now).unwrap() < start + SECOND);
        assert!(group.call(Duration::ZERO).unwrap() >= start + 30 * SECOND);
    });
}

#[test]
fn clock_of_a_query_is_refreshed_at_each_deadline() {
    simulate(|| {
        let server = lone_server().start(Tokens::default()).unwrap();
        let group = server.group("tokens").start(Tokens::default()).unwrap();
        for seconds in 1..20 {
            group.call(seconds * SECOND).unwrap();
        }
        let start = group.call(20 * SECOND).unwrap();
        assert!(oldest_clock(&group, (Instant::now(), start), 20 * SECOND) < SECOND + DELAY);
    });
}

/// Each timestamp leads to a comparison, whose entry must not be taken for a client's command.
#[test]
fn idle_group_backs_off_timestamp_entries() {
    simulate(|| {
        let servers = cluster_with::<Tokens, 2>(&addresses(), |_| {});
        servers[0].call(100_000 * SECOND).unwrap();
        // The clock skips most of the idle time, which would be slow to simulate.
        let last_index_after = |jumps, seconds| {
            for _ in 0..jumps {
                Process::current().machine().jump_clock(Duration::from_secs(seconds));
                sleep(150 * MILLISECOND);
            }
            servers[0].server_status().main.last
        };
        let (before, after) = (last_index_after(6, 100), last_index_after(60, 10));
        // The pauses grow by a tenth, so at most seven timestamps are written while the idle time doubles.
        assert!((10..=14).contains(&(after.0 - before.0)), "{} entries in ten minutes", after.0 - before.0);
    });
}

#[test]
fn forged_timestamp_does_not_expire_sessions() {
    simulate(|| {
        let addresses = addresses::<2>();
        let _servers = cluster(&addresses);
        let repeated = Repeated::send(&addresses, Some(secret()), GroupId::MAIN, &add("a"));
        let mut forged = SessionCommand::Plain(state::encode(&add("b")).unwrap()).encode().to_vec();
        let options = TcpOptions { secret: Some(secret()), ..TcpOptions::default() };
        // One of the two servers forwards the command to the leader. The timestamp has a term, and milliseconds.
        for (address, term) in addresses.chunks(1).zip(100_u64..) {
            forged[1..17].copy_from_slice(&[term, 365 * 86_400_000].map(u64::to_le_bytes).concat());
            commit(address, &options, GroupId::MAIN, &forged);
            repeated.expect_first_reply(&addresses, GroupId::MAIN);
        }
    });
}

/// The same state, stored in a file.
struct Stored {
    path: PathBuf,
    tokens: Tokens,
    metadata: BTreeMap<u32, Vec<u8>>,
}

impl Stored {
    fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let path = directory.join("tokens");
        let (tokens, metadata) =
            if exists(&path) { state::decode(&fs::read(&path)?)? } else { Default::default() };
        Ok(Self { path, tokens, metadata })
    }
}

impl OnDiskStateMachine for Stored {
    type Command = Duration;
    type Reply = ();
    type Query = ();
    type Answer = ();
    type View = Tokens;

    fn apply(&mut self, lifetime: Duration) -> Result<(), DatabaseError> {
        self.tokens.apply(lifetime);
        Ok(())
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.tokens.advance_time(passed);
        Ok(())
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.tokens.time_until_deadline()
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<()>, DatabaseError> {
        self.metadata.insert(key, metadata.to_vec());
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        write(&self.path, &state::encode(&(self.tokens.clone(), self.metadata.clone()))?);
        Ok(())
    }

    fn view(&self) -> Result<Tokens, DatabaseError> {
        Ok(self.tokens.clone())
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let tokens = state::encode(&self.tokens)?;
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| output.write_all(&tokens))))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        self.tokens = state::decode(&bytes)?;
        Ok(())
    }

    fn query(_: &Self::View, (): ()) -> Result<(), DatabaseError> {
        Ok(())
    }
}

/// After the restart, the server finds a token on its disk, and receives no commands.
#[test]
fn value_on_disk_expires_without_commands_even_after_a_restart() {
    simulate(|| {
        let builder = || server("127.0.0.1:7000").configure(|config| config.node.compact_after_bytes = 1);
        let start = || builder().start(OnDisk::new(Stored::open)).unwrap();
        let server = start();
        assert_expires(add_token(&server), || held(&server), DELAY);
        let begin = add_token(&server);
        drop(server);
        let server = start();
        assert_expires(begin, || server.read(|tokens| tokens.ends.len()).unwrap(), 3 * DELAY);
    });
}
