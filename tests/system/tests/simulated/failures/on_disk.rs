//! Tests on-disk state machines that panic or return errors.

use std::{collections::BTreeMap, io::Read, path::PathBuf};

use quorate::{
    NodeId,
    admin::ConditionKind::MembershipDelayed,
    state::{self, Commit, DatabaseError, DatabaseSnapshot, OnDisk, OnDiskStateMachine},
};
use quorate_simulator::os::fs;

use super::*;

/// `apply` returns an error for this number.
const DUPLICATE: u64 = 1_000;

/// `commit` returns an error while the rows contain this number.
const DANGLING: u64 = 1_001;

/// Rows in a file, which each commit replaces.
struct Table<const BATCHES: bool> {
    path: PathBuf,
    rows: List,
    metadata: BTreeMap<u32, Vec<u8>>,
}

impl<const BATCHES: bool> Table<BATCHES> {
    fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let path = directory.join("rows");
        let (rows, metadata) = fs::read(&path).map_or(Ok(Default::default()), |it| state::decode(&it))?;
        Ok(Self { path, rows, metadata })
    }
}

impl<const BATCHES: bool> OnDiskStateMachine for Table<BATCHES> {
    type Command = Command;
    type Reply = usize;
    type Query = ();
    type Answer = ();
    type View = Vec<u64>;
    const BATCH_COMMITS: bool = BATCHES;

    fn apply(&mut self, command: Command) -> Result<usize, DatabaseError> {
        let rows = self.rows.apply(command);
        if self.rows.numbers.contains(&DUPLICATE) { Err("UNIQUE constraint failed".into()) } else { Ok(rows) }
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<usize>, DatabaseError> {
        if self.rows.numbers.contains(&DANGLING) {
            return Err("FOREIGN KEY constraint failed".into());
        }
        self.metadata.insert(key, metadata.to_vec());
        files::write(&self.path, &state::encode(&(self.rows.clone(), self.metadata.clone()))?);
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        Ok(())
    }

    fn view(&self) -> Result<Vec<u64>, DatabaseError> {
        Ok(self.rows.numbers.clone())
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        let numbers = state::encode(&self.rows.numbers)?;
        Ok(DatabaseSnapshot::Stream(Box::new(move |output| output.write_all(&numbers))))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> Result<(), DatabaseError> {
        let mut numbers = Vec::new();
        snapshot.read_to_end(&mut numbers)?;
        self.rows.numbers = state::decode(&numbers)?;
        Ok(())
    }

    fn query(_: &Self::View, (): ()) -> Result<(), DatabaseError> {
        Ok(())
    }
}

/// Makes each of these numbers fail with its message, and skips it. The other rows must survive the skips and restarts.
fn rows_survive<const BATCHES: bool>(failing: &[(u64, &str)]) {
    let start = || lone_server().start(OnDisk::new(Table::<BATCHES>::open)).unwrap();
    // Sync the table with a clean stop. Until its first sync, every start would rebuild it from the log, which would
    // hide a commit of the half-changed state.
    let mut server = start();
    server.call(Push(0)).unwrap();
    server.stop().unwrap();
    drop(server);
    server = start();
    let mut rows = vec![0];
    for (row, (number, message)) in (1..).zip(failing) {
        // With a leader and an open session, the next two commands keep their order.
        server.call(Push(0)).unwrap();
        let mut calls = [row, *number].map(|number| server.call_async(Push(number)));
        rows.extend([0, row]);
        match calls[0].wait(TIMEOUT) {
            // The command shared the transaction that failed, so it is committed only by the retry.
            Err(error) if BATCHES => assert!(error.may_have_taken_effect(), "{error}"),
            reply => assert_eq!(reply, Ok(rows.len())),
        }
        let failure = failure_of(&server);
        assert_eq!((failure.method, &failure.message[..]), (Method::Apply, *message));
        assert!(!failure.to_string().contains("disk"), "{failure}");
        server.group(format!("created while it is halted {row}")).start(()).unwrap();
        // Neither the stop nor anything before it may commit the half-changed state.
        server.stop().unwrap();
        drop((calls, server));
        server = start();
        assert_eq!(failure_of(&server).index, failure.index);
        assert_rejected(skip(&server, failure.index.previous()), "has applied index");
        skip(&server, failure.index).wait(TIMEOUT).unwrap();
        assert_eq!(read_when_healed(&server, Vec::clone), rows);
        wait_until("the status shows that too", || server.status().unwrap().failure.is_none());
    }
    drop(server);
    let server = start();
    assert_eq!(read_when_healed(&server, Vec::clone), rows);
    assert_eq!(server.groups().len(), failing.len());
}

#[test]
fn apply_and_commit_errors_can_be_skipped() {
    simulate_with_panics(|| {
        rows_survive::<false>(&[
            (POISON, "an unlucky number"),
            (DUPLICATE, "UNIQUE constraint failed"),
            (DANGLING, "FOREIGN KEY constraint failed"),
        ]);
    });
}

#[test]
fn earlier_commands_of_a_failed_transaction_are_applied_again() {
    simulate_with_panics(|| {
        rows_survive::<true>(&[(POISON, "an unlucky number"), (DUPLICATE, "UNIQUE constraint failed")]);
    });
}

#[test]
fn command_that_fails_a_batch_commit_is_named_and_can_be_skipped() {
    simulate(|| {
        let addresses = addresses::<3>();
        let program =
            |address: &String| (server(address).cluster(&addresses), OnDisk::new(Table::<true>::open));
        let start_all = || start_with(addresses.each_ref().map(program)).map(Result::unwrap);
        let culprit = |server: &Server<_>| {
            let failure = eventually("a command is named", || {
                server.status()?.failure.filter(|failure| failure.cause == FailureCause::Error)
            });
            assert_eq!(failure.command.as_deref(), Some(r#"{"Push":1001}"#));
            failure.index
        };
        let servers = start_all();
        let leader = &servers[leader(&servers)];
        leader.call(Push(0)).unwrap();
        let mut calls = [1, 2, 3, DANGLING, 4].map(|number| leader.call_async(Push(number)));
        for call in &mut calls[3..] {
            assert!(call.wait(TIMEOUT).unwrap_err().may_have_taken_effect());
        }
        let indexes = servers.each_ref().map(culprit);

        drop((calls, servers));
        let servers = start_all();
        assert_eq!(servers.each_ref().map(culprit), indexes);
        assert_rejected(skip(&servers[0], indexes[0].previous()), "has applied index");
        skip(&servers[0], indexes[0]).wait(TIMEOUT).unwrap();
        for server in &servers {
            assert_eq!(read_when_healed(server, Vec::clone), [0, 1, 2, 3, 4]);
        }
    });
}

#[test]
fn command_is_not_acknowledged_if_a_later_one_fails_its_batch() {
    for later in [DUPLICATE, POISON] {
        simulate_with_panics(|| {
            let server = lone_server().start(OnDisk::new(Table::<true>::open)).unwrap();
            server.call(Push(0)).unwrap();
            let mut calls = [1, DANGLING, later].map(|number| server.call_async(Push(number)));
            assert!(calls[1].wait(TIMEOUT).unwrap_err().may_have_taken_effect());
            for number in [DANGLING, later] {
                let command = format!(r#"{{"Push":{number}}}"#);
                let failure = eventually("the command is named", || {
                    server.status()?.failure.filter(|failure| failure.command.as_ref() == Some(&command))
                });
                skip(&server, failure.index).wait(TIMEOUT).unwrap();
            }
            assert_eq!(read_when_healed(&server, Vec::clone), [0, 1]);
        });
    }
}

#[test]
fn failed_group_with_a_compacted_log_does_not_block_a_new_voter() {
    simulate_with_panics(|| {
        let start_group = |server: &Server<List>| {
            let group = server.group("rows").configure(|config| {
                config.node.compact_after_bytes = 1;
                config.raft.max_log_bytes_in_memory = 0;
            });
            group.start(OnDisk::new(Table::<false>::open)).unwrap()
        };
        let (site, [first, second, third]) = Site::new([BUGGY; 3]);
        let groups = [&first, &second, &third].map(start_group);
        wait_until("the logs are compacted", || {
            groups[0].call(Push(1)).unwrap();
            groups.iter().all(|group| group.status().unwrap().counters.snapshots_created > 3)
        });
        groups[0].call(Push(POISON)).unwrap_err();
        let index = groups.iter().map(|group| failure_of(group).index).max().unwrap();

        drop(third);
        let fourth = site.start(3, BUGGY);
        let _waiting = start_group(&fourth);
        drop(first.admin().remove(&site.0[2]));
        wait_until("the main group has its new voter", || {
            let voters = fourth.status().unwrap().core.membership.voters;
            !voters.is_joint() && voters.nodes().count() == 3 && voters.contains(NodeId(4))
        });
        // The condition appears after ten seconds.
        sleep(10 * SECOND);
        wait_until("the status names the group that waits", || {
            let all = [&first, &second].into_iter().flat_map(|server| server.server_status().conditions);
            all.filter(|it| it.kind == MembershipDelayed).any(|it| it.message.contains("the group rows"))
        });
        // The skip waits neither for the lost replica nor for the one that has no state.
        site.skip("rows", index).wait(TIMEOUT).unwrap();
        drop(second);
        assert_eq!(fourth.call(Push(1)), Ok(1));
    });
}

/// A known limitation (`docs/guide/limits.md`), and the two ways out that the guide names.
#[test]
fn corrupt_server_blocks_skip_until_removal_or_fix() {
    for is_corrected in [false, true] {
        simulate_with_panics(|| {
            let site = Site(addresses());
            let builder = |at: usize| {
                server(&site.0[at]).cluster(&site.0[..3]).configure(|config| {
                    config.node.compact_after_bytes = if at < 2 { 1 } else { usize::MAX };
                    config.raft.max_log_bytes_in_memory = 0;
                })
            };
            let table = || OnDisk::new(Table::<false>::open);
            let start_all = |program: Program| {
                [0, 1, 2].map(|at| program.spawn(builder(at), table())).map(|start| start.join().unwrap())
            };
            let servers = start_all(BUGGY);
            wait_until("the logs are compacted", || {
                servers[0].call(Push(1)).unwrap();
                servers[..2].iter().all(|server| server.status().unwrap().counters.snapshots_created > 3)
            });
            servers[0].call(Push(POISON)).unwrap_err();
            let index = servers.iter().map(|server| failure_of(server).index).max().unwrap();
            let [first, second, third] = servers;
            drop(third);
            // It needs its log again, but only a snapshot of the others can replace the damaged entry.
            lose_directory(&directory(&site.0[2]).join("states"));
            files::corrupt_entry(&directory(&site.0[2]), "Push");
            let [corrupt] = start_with([(builder(2), table())]);
            assert_contains(&corrupt.map(drop).unwrap_err(), "none of n1, n2 has an intact copy");
            assert_rejected(site.skip("main", index), "is not responding");

            if is_corrected {
                drop((first, second));
                for server in &start_all(FIXED) {
                    assert_eq!(read_when_healed(server, |rows| rows.last().copied()), Some(POISON));
                }
            } else {
                first.admin().remove(&site.0[2]).wait(TIMEOUT).unwrap();
                site.skip("main", index).wait(TIMEOUT).unwrap();
                assert_eq!(read_when_healed(&second, |rows| rows.last().copied()), Some(1));
            }
        });
    }
}
