//! Tests servers whose database is lost while their log is intact.

use super::*;
use crate::support::log::Log;

type Books = Server<OnDisk<Book>>;

/// Part of the advice for a database that a recovered cluster cannot open.
const RERUN: &str = "rerun `quorate recover` with all directories";

#[derive(Clone, Copy, Debug)]
enum Loss {
    /// The directory of all databases is missing.
    Unmounted,
    /// The database is gone, but another file is left in its directory.
    Deleted,
    /// The database is replaced by an older copy.
    Outdated,
}

/// How far the servers that have all words have compacted their logs, compared with the end of a lagging peer's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Compaction {
    Never,
    BeforePeersEnd,
    PastPeersEnd,
}

/// A stopped cluster of three. The main group and `orders` have 200 words each.
struct Stopped {
    addresses: [String; 3],
}

impl Stopped {
    /// All servers have all words, and have compacted their logs.
    fn new() -> Self {
        let addresses = addresses();
        let servers = cluster(&addresses);
        let groups = servers.each_ref().map(|server| group(server, "orders"));
        for round in 0..2 {
            for _ in 0..100 {
                servers[0].call(add("word")).unwrap();
                groups[0].call(add("word")).unwrap();
            }
            sleep(5 * SECOND);
            if round == 0 {
                addresses.iter().for_each(|it| files::copy(&states(it), &aside(it, "old")));
            }
        }
        servers.iter().for_each(|server| server.stop().unwrap());
        Self { addresses }
    }

    /// n2 has missed the last 30 words.
    fn with_lagging_n2(compaction: Compaction) -> Self {
        fn write<const N: usize>(addresses: [&String; N], all: &[String], words: u64, compacts: bool) {
            let builder = |address| {
                builder(address).cluster(all).configure(|config| {
                    config.node.compact_after_bytes = if compacts { 500 } else { usize::MAX };
                    config.node.catch_up_log_bytes = 0;
                })
            };
            let servers = start_with(addresses.map(|it| (builder(it), OnDisk::new(Book::open))));
            let servers = servers.map(Result::unwrap);
            let groups = servers.each_ref().map(|server| group(server, "orders"));
            for _ in 0..words {
                servers[0].call(add("word")).unwrap();
                groups[0].call(add("word")).unwrap();
            }
            sleep(5 * SECOND);
        }
        let addresses = addresses();
        write(addresses.each_ref(), &addresses, 170, compaction != Compaction::Never);
        write([&addresses[0], &addresses[2]], &addresses, 30, compaction == Compaction::PastPeersEnd);
        Self { addresses }
    }

    /// Returns n1's database of the main group.
    fn database(&self) -> PathBuf {
        states(&self.addresses[0]).join("1-1")
    }

    /// Plans a recovery from n1 and n2.
    fn plan(&self) -> RecoveryPlan {
        RecoveryPlan::of([0, 1].map(|at| directory(&self.addresses[at]))).unwrap()
    }

    fn lose(&self, at: usize, loss: Loss) {
        let (address, files) = (&self.addresses[at], file_system());
        let databases = || {
            let all = files.list(&states(address)).unwrap().into_iter().map(|it| states(address).join(it));
            all.filter(|it| files::exists(&it.join("words")))
        };
        match loss {
            Loss::Unmounted => files.rename(&states(address), &aside(address, "volume")).unwrap(),
            Loss::Deleted => {
                databases().for_each(|it| files.rename(&it.join("words"), &it.join("wal")).unwrap());
            }
            Loss::Outdated => {
                files.remove_directory(&states(address)).unwrap();
                files::copy(&aside(address, "old"), &states(address));
            }
        }
    }

    fn start(&self, log: &Log) -> [Result<Books, quorate::server::ServerError>; 3] {
        let builder = |address| builder(address).logger(log.logger()).timeout(60 * SECOND);
        start_with(self.addresses.each_ref().map(|it| (builder(it), OnDisk::new(Book::open))))
    }
}

fn states(address: &str) -> PathBuf {
    directory(address).join("states")
}

/// Returns a place outside the data directory.
fn aside(address: &str, name: &str) -> PathBuf {
    format!("/{name}-{address}").into()
}

/// Checks that each server has its own, complete replica of both groups, under its old ID.
fn expect_all_words(servers: &[Books; 3]) {
    let groups = servers.each_ref().map(|server| group(server, "orders"));
    for (server, orders) in servers.iter().zip(&groups) {
        wait_until("both replicas serve", || {
            (server.read(written), orders.read(written)) == (Ok(200), Ok(200))
        });
        assert!(server.status().unwrap().core.id.0 <= 3);
    }
    assert_eq!((servers[0].call(add("word")), groups[0].call(add("word"))), (Ok(201), Ok(201)));
}

fn truncate(database: &Path) {
    files::edit(&database.join("words"), |bytes| bytes.truncate(10));
}

fn move_aside(database: &Path) {
    file_system().rename(database, Path::new("/damaged")).unwrap();
}

fn start_error(address: &str) -> String {
    builder(address).start(OnDisk::new(Book::open)).map(drop).unwrap_err().to_string()
}

/// Executes the plan, and returns the address of the new cluster's first server.
fn recover(plan: &RecoveryPlan) -> String {
    let [new] = addresses();
    plan.execute(directory(&new), |_, _| ()).unwrap();
    new
}

/// Executes the plan and adds a server with an empty directory. Returns the words in the main group and in `orders`.
fn recovered_words(plan: &RecoveryPlan) -> [u64; 2] {
    let first = recover(plan);
    let [second] = addresses();
    let servers = [start(builder(&first).join(&second)), start(builder(&second).join(&first))];
    let groups = servers.each_ref().map(|server| group(server, "orders"));
    [servers[1].query(count("word")).unwrap(), groups[1].query(count("word")).unwrap()]
}

#[test]
fn lost_databases_are_fetched_from_the_last_peer_that_has_one() {
    for loss in [Loss::Unmounted, Loss::Deleted, Loss::Outdated] {
        for count in [1, 2] {
            simulate(|| {
                let (stopped, log) = (Stopped::new(), Log::default());
                (0..count).for_each(|at| stopped.lose(at, loss));
                expect_all_words(&stopped.start(&log).map(Result::unwrap));
                assert!(log.count("is a volume not mounted?") >= 2 * count, "{loss:?}");
                assert!(log.count(&states(&stopped.addresses[0]).display().to_string()) >= 2, "{loss:?}");
                assert!(!files::exists(&states(&stopped.addresses[0]).join("1-1/wal")));
            });
        }
    }
}

#[test]
fn database_on_a_volume_is_replaced_once_its_files_are_moved_away() {
    simulate(|| {
        let (stopped, log) = (Stopped::new(), Log::default());
        let volume = states(&stopped.addresses[0]).join("1-1");
        file_system().create_directories(&volume.join("lost+found")).unwrap();
        files::write(&volume.join("lost+found/#12"), b"");
        files::edit(&volume.join("words"), |bytes| bytes.truncate(10));
        let error = builder(&stopped.addresses[0]).start(OnDisk::new(Book::open)).map(drop).unwrap_err();
        assert_contains(&error, "a mount point's files");
        file_system().rename(&volume.join("words"), Path::new("/damaged")).unwrap();
        expect_all_words(&stopped.start(&log).map(Result::unwrap));
        assert!(files::exists(&volume.join("lost+found/#12")));
    });
}

#[test]
fn servers_keep_their_files_if_all_databases_are_lost() {
    for loss in [Loss::Deleted, Loss::Outdated] {
        simulate(|| {
            let (stopped, log) = (Stopped::new(), Log::default());
            stopped.lose(0, Loss::Unmounted);
            (1..3).for_each(|at| stopped.lose(at, loss));
            let [first, second, _] = &stopped.addresses;
            let before = files::contents(&states(second));
            for started in stopped.start(&log) {
                assert_contains(&started.map(drop).unwrap_err(), "put the database back and restart");
            }
            assert_eq!(files::contents(&states(second)), before);
            assert!(!files::exists(&states(first)), "nothing is created in the place of the volume");

            file_system().rename(&aside(first, "volume"), &states(first)).unwrap();
            expect_all_words(&stopped.start(&log).map(Result::unwrap));
        });
    }
}

#[test]
fn database_that_cannot_be_opened_is_replaced_once_it_is_moved_away() {
    for compaction in [Compaction::Never, Compaction::BeforePeersEnd, Compaction::PastPeersEnd] {
        simulate(|| {
            let stopped = Stopped::with_lagging_n2(compaction);
            let [first, second, _] = &stopped.addresses;
            let database = stopped.database();
            truncate(&database);
            let error = start_error(first);
            assert_contains(&error, &format!("cannot open the database in {}", database.display()));
            assert_contains(
                &error,
                "move that directory (or a mount point's files) out of the data directory",
            );
            move_aside(&database);

            // At first, only the lagging peer is running.
            let two = start(builder(second));
            if compaction == Compaction::PastPeersEnd {
                assert_contains(&start_error(first), "put the database back and restart, or start the other");
            } else {
                assert_eq!(start(builder(first)).read(written), Ok(200));
            }
            drop(two);
            expect_all_words(&stopped.start(&Log::default()).map(Result::unwrap));
        });
    }
}

#[test]
fn database_without_metadata_is_rebuilt_from_the_log_once_it_is_moved_away() {
    simulate(|| {
        let stopped = Stopped::with_lagging_n2(Compaction::Never);
        let [first, second, _] = &stopped.addresses;
        stopped.lose(0, Loss::Deleted);
        let error = start_error(first);
        move_aside(&stopped.database());
        let servers = [first, second].map(|address| start(builder(address)));
        assert_eq!(servers[1].read(written), Ok(200));
        assert_contains(&error, "can also rebuild it, if you move that directory");
        assert_contains(&error, "out of the data directory");
    });
}

#[test]
fn recovery_says_how_to_retry_without_a_damaged_database() {
    for loss in [Loss::Deleted, Loss::Outdated] {
        simulate(|| {
            let stopped = Stopped::new();
            let text = stopped.plan().to_string();
            let is_source = |at: &usize| text.contains(&format!("states/1-{}", at + 1));
            let source = (0..2).find(is_source).expect(&text);
            stopped.lose(source, loss);

            let plan = stopped.plan();
            assert_contains(&plan, "log intact, database not checked");
            assert_contains(&start_error(&recover(&plan)), RERUN);
            // Both of the server's databases are damaged.
            lose_directory(&states(&stopped.addresses[source]));
            assert_eq!(recovered_words(&stopped.plan()), [200, 200]);
        });
    }
}

#[test]
fn recovery_without_a_damaged_database_keeps_the_writes_that_the_peer_missed() {
    for compaction in [Compaction::Never, Compaction::BeforePeersEnd] {
        simulate(|| {
            let stopped = Stopped::with_lagging_n2(compaction);
            truncate(&stopped.database());
            let plan = stopped.plan();
            let error = start_error(&recover(&plan));
            move_aside(&stopped.database());
            assert_eq!(recovered_words(&stopped.plan()), [200, 200]);
            assert_contains(&plan, &stopped.database().display().to_string());
            assert_contains(&plan, RERUN);
            assert_contains(&error, RERUN);
        });
    }
}

#[test]
fn recovery_without_a_database_reports_a_loss_if_the_log_is_compacted_past_the_peers_end() {
    simulate(|| {
        let stopped = Stopped::with_lagging_n2(Compaction::PastPeersEnd);
        let file = stopped.database().join("words");
        let intact = fs::read(&file).unwrap();
        truncate(&stopped.database());
        let error = start_error(&recover(&stopped.plan()));
        move_aside(&stopped.database());
        let plan = stopped.plan();
        assert_contains(&plan.execute("/new", |_, _| ()).unwrap_err(), "the main group loses entries");
        assert_eq!(recovered_words(&plan.accept_loss()), [170, 200]);

        // The operator puts the database back, and repairs it.
        file_system().rename(Path::new("/damaged"), &stopped.database()).unwrap();
        files::write(&file, &intact);
        assert_eq!(recovered_words(&stopped.plan()), [200, 200]);
        assert_contains(&error, "if that reports a loss, put the database back");
    });
}

#[test]
fn recovery_prefers_an_intact_database_to_an_empty_directory() {
    for compaction in [Compaction::BeforePeersEnd, Compaction::Never, Compaction::PastPeersEnd] {
        simulate(|| {
            let stopped = Stopped::with_lagging_n2(compaction);
            file_system().remove(&stopped.database().join("words")).unwrap();
            let plan = stopped.plan();
            assert_eq!(plan.has_loss(), compaction == Compaction::PastPeersEnd, "{plan}");
            if !plan.has_loss() {
                assert_eq!(recovered_words(&plan), [200, 200]);
            }
            assert_contains(&plan, &states(&stopped.addresses[1]).join("1-2").display().to_string());
        });
    }
}
