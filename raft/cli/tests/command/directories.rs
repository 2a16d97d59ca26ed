//! Tests the commands that work on data directories.

use std::os::unix::fs::FileExt as _;

use super::*;

/// Flips a bit in the first command entry of a stopped server's log.
fn corrupt_command(directory: &std::path::Path) {
    let segment = directory.join("log/segment-0000000000000001");
    let file = std::fs::OpenOptions::new().read(true).write(true).open(segment).unwrap();
    let flip = |offset| {
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).unwrap();
        file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    };
    // The data zone starts one eighth of the way into the file.
    let start = file.metadata().unwrap().len() / 8;
    let found = (start..start + 4096).step_by(16).any(|offset| {
        flip(offset);
        let log = quorate::log::inspect(&directory.join("log")).unwrap().log.unwrap();
        let is_hit = log.groups[1].corrupt.iter().any(|entries| entries.first > 1);
        if !is_hit {
            flip(offset);
        }
        is_hit
    });
    assert!(found);
}

#[test]
fn inspect_and_recover_agree_about_a_bad_identity() {
    let mut cluster = Cluster::of(3);
    cluster.servers[0].call(()).unwrap();
    cluster.servers.clear();
    let [bad, intact, third] = [0, 1, 2].map(|place| cluster.directory(&cluster.addresses[place]));
    let identity = bad.join("identity");
    let expect_verdict = |verdict: &str| {
        let inspected = run(Command::new(COMMAND).arg("inspect").arg(&bad));
        assert!(inspected.code == 5 && inspected.output.contains(verdict), "{inspected:?}");
        // Follow the advice.
        let together = run(Command::new(COMMAND).arg("recover").args([&bad, &intact]));
        assert!(together.output.contains(verdict), "{together:?}");
        together.code
    };
    let expect_identity_verdict = || {
        let verdict = "only together with a directory whose `identity` is intact";
        assert_eq!(expect_verdict(verdict), 0);
        let alone = run(Command::new(COMMAND).arg("recover").arg(&bad));
        assert!(alone.code == 1 && alone.errors.contains(verdict), "{alone:?}");
    };
    for contents in [&[0; 8192][..], b"", b"text\n"] {
        std::fs::write(&identity, contents).unwrap();
        expect_identity_verdict();
    }
    std::fs::remove_file(&identity).unwrap();
    expect_identity_verdict();

    std::fs::copy(third.join("identity"), &identity).unwrap();
    expect_verdict("cannot use this log");
}

#[test]
fn inspect_distinguishes_an_intact_log_from_a_corrupt_one() {
    let mut cluster = Cluster::of(1);
    cluster.servers[0].call(()).unwrap();
    let directory = cluster.directory(&cluster.addresses[0]);
    let inspect = |more: &[&str]| run(Command::new(COMMAND).arg("inspect").arg(&directory).args(more));
    let running = inspect(&[]);
    assert_eq!(running.code, 0, "{running:?}");
    assert!(
        running.output.contains("in use, or not closed cleanly\ngroup g0 as n1: entries 1 to "),
        "{running:?}"
    );

    cluster.servers.clear();
    // Mimic the directory of an on-disk state machine.
    std::fs::create_dir_all(directory.join("states/1-1")).unwrap();
    let closed = inspect(&["--json"]);
    let json: serde_json::Value = serde_json::from_str(&closed.output).unwrap();
    assert_eq!(
        (closed.code, &json["log"]["is_closed"], &json["log"]["groups"][0]["replica"]),
        (0, &true.into(), &1.into())
    );
    assert_eq!(json["states"][0], "states/1-1");
    let with_state = inspect(&[]);
    assert!(with_state.output.contains("states/1-1\n  on-disk state machine, not checked"), "{with_state:?}");

    let segment = PathBuf::from(json["segments"][0]["path"].as_str().unwrap());
    let file = std::fs::OpenOptions::new().write(true).open(&segment).unwrap();
    let intact = std::fs::read(&segment).unwrap();
    // Offset 82 is in the first record, which has a copy in the other zone.
    file.write_all_at(b"~", 82).unwrap();
    let copy = inspect(&[]);
    assert!(
        copy.code == 5
            && copy.output.contains("offset 64: one copy of a record is unreadable, but the other is intact"),
        "{copy:?}"
    );

    file.write_all_at(&intact[82..83], 82).unwrap();
    corrupt_command(&directory);
    let corrupt = inspect(&[]);
    assert!(corrupt.code == 5 && corrupt.output.contains("  CORRUPT: entry "), "{corrupt:?}");
    assert!(corrupt.output.contains("  closed\n"), "inspection must continue: {corrupt:?}");
    let json: serde_json::Value = serde_json::from_str(&inspect(&["--json"]).output).unwrap();
    assert!(
        json["corruption"][0]["offset"].is_u64() && json["log"]["groups"][1]["corrupt"][0]["first"].is_u64(),
        "{json}"
    );

    file.set_len(8192).unwrap();
    let truncated = inspect(&[]);
    assert!(truncated.code == 5 && truncated.output.contains("this log cannot be opened: "), "{truncated:?}");

    let nothing = run(Command::new(COMMAND).arg("inspect").arg(cluster.data.path()));
    assert!(nothing.code == 1 && nothing.errors.contains("no log found"), "{nothing:?}");
}

#[test]
fn cluster_is_recovered_from_one_of_three_data_directories() {
    let mut cluster = Cluster::of(3);
    cluster.servers[0].call(()).unwrap();
    wait_until("all servers have the same applied index", || {
        let ids: Vec<_> = cluster.servers.iter().map(|server| server.server_status().main.applied).collect();
        ids.iter().all(|id| *id == ids[0])
    });
    cluster.servers.clear();
    let [first, second, third] = [0, 1, 2].map(|place| cluster.directory(&cluster.addresses[place]));
    let new = cluster.data.path().join("new");
    let recover = |arguments: &[&std::path::Path], more: &[&str]| {
        run(Command::new(COMMAND).arg("recover").args(arguments).args(more).arg("--into").arg(&new))
    };
    let all = recover(&[&first, &second, &third], &[]);
    assert!(all.code == 2 && all.output.contains("try starting them as they are"), "{all:?}");

    std::fs::remove_dir_all(&first).unwrap();
    std::fs::remove_dir_all(&second).unwrap();
    let shown = run(Command::new(COMMAND).arg("recover").arg(&third));
    assert!(shown.code == 0 && shown.output.contains("nothing was changed"), "{shown:?}");
    let unconfirmed = recover(&[&third], &[]);
    assert!(
        unconfirmed.code == 2 && unconfirmed.errors.contains("may still serve clients"),
        "{unconfirmed:?}"
    );
    assert!(!new.exists());

    corrupt_command(&third);
    let rejected = recover(&[&third], &["--yes"]);
    assert!(rejected.code == 5 && rejected.output.contains("the main group loses entr"), "{rejected:?}");
    assert!(rejected.output.contains("--accept-loss") && !new.exists(), "{rejected:?}");
    let made = recover(&[&third], &["--yes", "--accept-loss"]);
    assert!(made.code == 0 && made.output.contains("What to do next"), "{made:?}");

    let address = &free_addresses(1)[0];
    let builder = Server::builder(&new).listen(address).secret_file(cluster.secret_file()).unwrap();
    cluster.servers.push(builder.start(()).unwrap());
    wait_until("the recovered cluster is healthy", || cluster.run_against(address, &["status"]).code == 0);
}

#[test]
fn restore_creates_new_cluster_from_backup() {
    let cluster = Cluster::of(3);
    let orders: Vec<_> = cluster
        .servers
        .iter()
        .map(|server| server.group("orders").timeout(TIMEOUT).start(()).unwrap())
        .collect();
    orders[0].call(()).unwrap();
    let (file, new) = (cluster.data.path().join("backup"), cluster.data.path().join("new"));
    let taken = cluster.run(&["backup", file.to_str().unwrap()]);
    assert!(taken.code == 0 && taken.output.starts_with("wrote "), "{taken:?}");
    let on_file = |command: &str| run(Command::new(COMMAND).arg(command).arg(&file).arg(&new));
    let made = on_file("restore");
    assert!(
        made.code == 0 && made.output.contains("orders") && made.output.contains("What to do next"),
        "{made:?}"
    );
    let again = on_file("restore");
    assert!(again.code == 1 && again.errors.contains("is not empty"), "{again:?}");

    let address = &free_addresses(1)[0];
    let builder = Server::builder(&new).listen(address).secret_file(cluster.secret_file()).unwrap();
    let server = builder.start(()).unwrap();
    server.group("orders").timeout(TIMEOUT).start(()).unwrap().call(()).unwrap();
    wait_until("the new cluster is healthy", || cluster.run_against(address, &["status"]).code == 0);
    assert!(cluster.run_against(address, &["groups"]).output.contains("orders"));

    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let corrupt = run(Command::new(COMMAND).arg("inspect").arg(&file));
    assert!(corrupt.code == 5 && corrupt.output.contains("checksum"), "{corrupt:?}");
}

/// Runs a shell script in the cluster's directory, with `$QUORATE` set to the CLI binary.
fn script(cluster: &Cluster, script: &str) -> Ran {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(cluster.data.path()).env("QUORATE", COMMAND);
    run(shell.env("QUORATE_SERVER", &cluster.addresses[0]).env("QUORATE_SECRET_FILE", cluster.secret_file()))
}

#[test]
fn closed_stdout_preserves_exit_code() {
    let line = "echo x > corrupt; { sleep 1; $QUORATE inspect --json corrupt || echo code $? >&2; } | true";
    assert_eq!(script(&Cluster::of(1), line).errors, "code 5\n");
}

#[test]
fn backup_and_restore_support_pipes() {
    let cluster = Cluster::of(1);
    for line in [
        "$QUORATE backup - | $QUORATE restore - one",
        "$QUORATE backup /dev/fd/1 | $QUORATE restore /dev/fd/0 two",
        "exec 3<>gone; rm gone; $QUORATE backup /dev/fd/3 && $QUORATE restore - four <&3",
        "mkfifo pipe; $QUORATE backup pipe & $QUORATE restore pipe three; wait $!; test -p pipe",
    ] {
        let ran = script(&cluster, line);
        assert!(ran.code == 0 && ran.output.contains("What to do next"), "{line}: {ran:?}");
    }
}

#[test]
fn backup_to_a_descriptor_never_erases_a_file() {
    let cluster = Cluster::of(1);
    let ran = script(&cluster, "echo earlier >old; $QUORATE backup /dev/fd/3 3>>old || cat old");
    assert!(ran.output == "earlier\n" && ran.errors.contains("pass the file's name"), "{ran:?}");
    assert_eq!(script(&cluster, "$QUORATE backup old; $QUORATE inspect old").code, 0);
}

#[cfg(target_os = "linux")]
#[test]
fn backup_is_verifiable_with_tar_and_b2sum() {
    let ran = script(&Cluster::of(1), "$QUORATE backup - | tar x; cat 1/state.* | b2sum; cat manifest.json");
    let (hash, manifest) = ran.output.split_once("  -\n").unwrap_or_else(|| panic!("{ran:?}"));
    assert_eq!(serde_json::from_str::<serde_json::Value>(manifest).unwrap()["groups"][1]["blake2b"], hash);
}

#[test]
fn backup_timeout_leaves_only_previous_file() {
    let mut cluster = Cluster::of(3);
    cluster.servers.truncate(1);
    let backups = tempfile::tempdir().unwrap();
    let file = backups.path().join("backup");
    std::fs::write(&file, "earlier").unwrap();
    wait_until("a backup starts before its timeout", || {
        let ran = cluster.run(&["backup", file.to_str().unwrap(), "--timeout", "2s"]);
        ran.errors.contains("--timeout expired (the backup")
    });
    assert_eq!(std::fs::read_dir(&backups).unwrap().count(), 1);
    assert_eq!(std::fs::read_to_string(file).unwrap(), "earlier");
}

#[test]
fn control_characters_in_a_group_name_are_escaped() {
    let cluster = Cluster::of(1);
    let _group = cluster.servers[0].group("orders\x1b[2J\r").start(()).unwrap();
    let file = cluster.data.path().join("backup").display().to_string();
    assert_eq!(cluster.run(&["backup", &file]).code, 0);
    for ran in [cluster.run(&["inspect", &file]), cluster.run(&["groups"])] {
        assert!(ran.output.contains(r"orders\u001b[2J\u000d") && !ran.output.contains('\x1b'), "{ran:?}");
    }
}
