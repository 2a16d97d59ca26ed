//! Tests servers whose database is lost while their log is intact.

use super::*;
use crate::support::log::Log;

type Books = Server<OnDisk<Book>>;

#[derive(Clone, Copy, Debug)]
enum Loss {
    /// The directory of all databases is missing.
    Unmounted,
    /// The database is gone, but another file is left in its directory.
    Deleted,
    /// The database is replaced by an older copy.
    Outdated,
}

/// A stopped cluster of three, whose logs are compacted. The main group and `orders` have 200 words each.
struct Stopped {
    addresses: [String; 3],
}

impl Stopped {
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
    simulate(|| {
        let (stopped, log) = (Stopped::new(), Log::default());
        let database = states(&stopped.addresses[0]).join("1-1");
        files::edit(&database.join("words"), |bytes| bytes.truncate(10));
        let error = builder(&stopped.addresses[0]).start(OnDisk::new(Book::open)).map(drop).unwrap_err();
        assert_contains(&error, &format!("cannot open the database in {}", database.display()));
        assert_contains(&error, "move that directory");
        file_system().rename(&database, Path::new("/damaged")).unwrap();
        expect_all_words(&stopped.start(&log).map(Result::unwrap));
    });
}

#[test]
fn recovery_says_how_to_retry_without_a_damaged_database() {
    for loss in [Loss::Deleted, Loss::Outdated] {
        simulate(|| {
            let (stopped, [new, newer]) = (Stopped::new(), addresses());
            let survivors = [0, 1].map(|at| directory(&stopped.addresses[at]));
            let text = RecoveryPlan::of(&survivors).unwrap().to_string();
            let is_source = |at: &usize| {
                text.contains(&format!("more from n{} in {};", at + 1, survivors[*at].display()))
            };
            let source = (0..2).find(is_source).expect(&text);
            stopped.lose(source, loss);

            let plan = RecoveryPlan::of(&survivors).unwrap();
            assert_contains(&plan, "log intact, database not checked");
            assert_contains(&plan, &format!("quorate recover {} --into", survivors[1 - source].display()));
            plan.execute(directory(&new), |_, _| ()).unwrap();
            let error = builder(&new).join(&newer).start(OnDisk::new(Book::open)).map(drop).unwrap_err();
            assert_contains(&error, "run it again without the directory that supplied the database");

            let plan = RecoveryPlan::of([&survivors[1 - source]]).unwrap();
            plan.execute(directory(&newer), |_, _| ()).unwrap();
            assert_eq!(start(builder(&newer)).read(written), Ok(200));
        });
    }
}
