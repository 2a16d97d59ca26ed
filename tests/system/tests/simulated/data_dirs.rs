//! Tests wiped, copied and corrupt data directories.

use std::path::Path;

use quorate::Server;
use quorate_simulator::os::{Process, file_system, fs};

use crate::support::*;

#[test]
fn all_servers_log_that_a_copied_directory_runs_twice() {
    simulate(|| {
        let (addresses, logs) = (addresses::<4>(), <[Log; 4]>::default());
        let initial_members = addresses.first_chunk::<3>().unwrap();
        let builder = |number: usize| server(&addresses[number]).logger(logs[number].logger());
        let builders = [0, 1, 2].map(|number| builder(number).cluster(initial_members));
        let [one, _two, three] = start(builders).map(Result::unwrap);
        one.call(add("a")).unwrap();
        three.stop().unwrap();
        files::copy(&directory(&addresses[2]), &directory(&addresses[3]));
        let _duplicates = [2, 3].map(|number| builder(number).start(Words::default()).unwrap());
        wait_until("the others name the server that runs twice", || {
            // The message contains the address of n3, if it is known already.
            logs[..2].iter().all(|log| log.count("is running twice (possibly from a copy") > 0)
        });
        wait_until("both duplicates are told", || {
            logs[2..].iter().all(|log| log.count("another process is running with the same ID and data") > 0)
        });
        assert_eq!(one.call(add("a")).unwrap(), 2, "the others go on");
    });
}

/// Two of three initial members lose their data, and are started with a list that does not name the third. That one still calls them.
#[test]
fn wiped_members_do_not_bootstrap_while_survivor_runs() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [one, two, _survivor] = cluster(&addresses);
        drop((one, two));
        let emptied = addresses.first_chunk::<2>().unwrap();
        for address in emptied {
            lose_directory(&directory(address));
            sleep(MILLISECOND);
        }
        let again = start::<Words, 2>(emptied.each_ref().map(|address| server(address).cluster(emptied)));
        let errors = again.map(|server| server.err().unwrap().to_string());
        assert!(errors.iter().any(|error| error.contains("seems to have lost its data")), "{errors:?}");
    });
}

#[test]
fn corrupt_identity_is_reported_and_incarnations_are_optional() {
    simulate(|| {
        let addresses = addresses::<2>();
        let servers = cluster(&addresses);
        // All of them have met.
        assert_eq!(servers.each_ref().map(|server| server.call(add("a")).unwrap()), [1, 2]);
        servers.into_iter().for_each(|server| server.stop().unwrap());
        let start = || server(&addresses[0]).start(Words::default());
        let own = |server: Server<Words>| (server.status().unwrap().core.id, server.addresses());
        let before = own(start().unwrap());
        let check = |path: &Path| match start() {
            Ok(server) if path.ends_with("incarnations") => assert_eq!(own(server), before),
            Ok(_) => panic!("the damage to {} was not noticed", path.display()),
            Err(error) => assert!(error.to_string().contains(path.to_str().unwrap()), "{error}"),
        };
        for name in ["identity", "incarnations"] {
            let path = directory(&addresses[0]).join(name);
            let bytes = fs::read(&path).unwrap();
            let length = if name == "identity" { bytes.len() / 2 } else { bytes.len() };
            // The rest of a copy is zeros.
            for at in (0..length.min(256)).chain([length - 1]) {
                let mut corrupt = bytes.clone();
                corrupt.iter_mut().skip(at).step_by(length).for_each(|byte| *byte ^= 1 << (at % 8));
                files::write(&path, &corrupt);
                check(&path);
            }
            files::write(&path, &bytes[..bytes.len() / 2]);
            check(&path);
            files::write(&path, &bytes);
        }
        assert_eq!(own(start().unwrap()), before);
        let path = directory(&addresses[0]).join("incarnations");
        Process::current().machine().disk().make_unreadable(&path, 0).unwrap();
        assert_eq!(own(start().unwrap()), before);
    });
}

#[test]
fn unusable_directory_is_reported() {
    simulate(|| {
        files::write(Path::new("/file"), b"");
        let error = start_error(lone_server_in(Path::new("/file/1")));
        assert!(error.contains("/file") && error.contains("the permissions"), "{error}");
        // Remove a server's log, then substitute another server's log.
        let addresses = addresses::<2>();
        let [own, other] = addresses.each_ref().map(|address| {
            server(address).start(Words::default()).unwrap().stop().unwrap();
            directory(address).join("log")
        });
        lose_directory(&own);
        let error = start_error(server(&addresses[0]));
        assert!(error.contains("its data is lost") && error.contains("`take_over`"), "{error}");
        lose_directory(&own);
        files::copy(&other, &own);
        let error = start_error(server(&addresses[0]));
        assert!(error.contains("its data is lost"), "{error}");
    });
}

#[test]
fn new_server_rejects_a_directory_with_foreign_content() {
    simulate(|| {
        let open = |path: &str| lone_server_in(Path::new(path));
        assert_eq!(start_one(open("/data/1")).call(add("a")), Ok(1));
        assert_contains(&start_error(open("/data")), "/data contains `1`");
        assert_eq!(file_system().list(Path::new("/data")).unwrap(), [Path::new("1")]);
        assert_contains(&start_error(open("/data/1/log")), "/data/1/log contains");

        files::write(Path::new("/data/1/notes"), b"");
        assert_eq!(start_one(open("/data/1")).call(add("a")), Ok(2));

        // A first start on a new volume has crashed.
        for path in ["/volume/lost+found", "/volume/arriving"] {
            file_system().create_directories(Path::new(path)).unwrap();
        }
        files::write(Path::new("/volume/identity.new"), b"");
        assert_eq!(start_one(open("/volume")).call(add("a")), Ok(1));
    });
}

#[test]
fn running_server_repairs_small_files() {
    simulate(|| {
        let addresses = addresses::<3>();
        let [mut one, _two, _three] = cluster(&addresses);
        let foreign = fs::read(&directory(&addresses[1]).join("identity")).unwrap();
        for name in ["identity", "skips", "applying", "incarnations"] {
            for bytes in [&[0; 8192][..], &[], &foreign] {
                files::write(&directory(&addresses[0]).join(name), bytes);
                sleep(3 * SECOND);
                one.stop().unwrap();
                one = start_one(server(&addresses[0]));
                one.call(add("a")).unwrap();
            }
        }
    });
}

#[test]
fn running_server_reports_a_small_file_that_it_cannot_repair() {
    simulate(|| {
        let server = start_one(lone_server());
        let path = Path::new(LONE_DIRECTORY).join("skips");
        let is_reported =
            || server.server_status().readiness_failures().any(|it| it.message.contains("skips"));
        file_system().create_directories(&path).unwrap();
        wait_until("the server names the file", is_reported);
        lose_directory(&path);
        wait_until("the condition ends", || !is_reported());
    });
}

#[test]
fn messages_about_repairs_name_the_group() {
    simulate(|| {
        let addresses = addresses::<2>();
        let servers = cluster(&addresses);
        servers[0].call(add("damaged")).unwrap();
        sleep(SECOND);
        drop(servers);
        files::corrupt_entry(&directory(&addresses[0]), "damaged");
        assert_contains(&start_error(server(&addresses[0])), "the main group");
        let log = Log::default();
        let _servers = [1, 0].map(|at| start_one(server(&addresses[at]).logger(log.logger())));
        assert_eq!(log.count("the data of the main group on this server was corrupt"), 1);
    });
}
