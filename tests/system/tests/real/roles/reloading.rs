//! Tests replacing secret and certificate files while they are in use.

use std::time::{Duration, UNIX_EPOCH};

use super::*;

/// Replaces a file in one step.
fn replace(path: &Path, contents: &str) {
    fs::write(path.with_extension("new"), contents).unwrap();
    fs::rename(path.with_extension("new"), path).unwrap();
}

fn has_metric(server: &Server<Words>, name: &str, value: u64) -> bool {
    let is_it = |line: &str| line.starts_with(name) && line.ends_with(&format!(" {value}"));
    server.metrics().render().lines().any(is_it)
}

/// Returns whether the server still answers on this connection.
fn is_open(connection: &mut RawClient) -> bool {
    connection.send(0, &[1, 0, 1, 2]).is_ok() && connection.receive().is_ok()
}

/// New keys take effect without a restart, and the connections of a removed key are closed.
#[test]
fn secret_rotates_without_restart() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), real_addresses::<3>());
    let (file, client_file) = (data.path().join("cluster.secret"), data.path().join("client.secret"));
    let [old, new] = [(); 2].map(|()| Secret::generate().unwrap());
    replace(&file, &old.expose());
    replace(&client_file, &old.derive(Role::Client).unwrap().expose());
    let builder = |address: &String| {
        server(&data.path().join(directory_name(address)), address, TcpOptions::default())
            .secret_file(&file)
            .unwrap()
            .cluster(&addresses)
    };
    let servers = support::start(addresses.each_ref().map(builder)).map(Result::unwrap);
    let client =
        Client::<Words>::builder(&addresses).secret_file(&client_file).unwrap().timeout(REAL_TIMEOUT).build();
    let mut thief = connect(&addresses[0], derived(&old, Role::Admin)).unwrap();
    let mut calls = 0;
    let mut call = || {
        calls += 1;
        assert_eq!(client.call(add("a")).unwrap(), calls);
    };
    for (round, secrets) in (1..).zip([&[&old, &new][..], &[&new, &old], &[&new]]) {
        assert!(is_open(&mut thief), "round {round}");
        replace(&file, &secrets.iter().map(|secret| secret.expose()).collect::<String>());
        wait_until("all servers have read the file", || {
            call();
            std::thread::sleep(Duration::from_millis(100));
            servers.iter().all(|server| has_metric(server, "quorate_credentials_reloads", round))
        });
        replace(&client_file, &new.derive(Role::Client).unwrap().expose());
    }
    call();
    wait_until("the connection with the old secret is closed", || !is_open(&mut thief));
    assert!(connect(&addresses[0], derived(&old, Role::Admin)).is_err());
    for (count, server) in (1..).zip(&servers) {
        assert_eq!(server.call_async(add("b")).wait(REAL_TIMEOUT).unwrap(), count);
    }
}

#[test]
fn invalid_secret_file_is_ignored_and_reported() {
    let (data, [address], log) = (tempfile::tempdir().unwrap(), real_addresses(), Log::default());
    let (file, good) = (data.path().join("secret"), secret().expose());
    replace(&file, &good);
    let reloaded = Secret::from_file(&file).unwrap();
    let builder = server(&data.path().join("data"), &address, TcpOptions::default());
    let server = start(builder.secret(reloaded.clone()).logger(log.logger()));
    let bad = [
        ("", "has 0 bytes"),
        (&good[..50], "line 1 of the secret"),
        (&format!("{good}the new secret follows"), "line 2 of the secret"),
        ("<html>502 Bad Gateway</html>", "no checksum"),
        (&secret().derive(Role::Client).unwrap().expose(), "is for the role `client`"),
    ];
    for (contents, reason) in bad {
        replace(&file, contents);
        let error = reloaded.reload().unwrap_err().to_string();
        assert!(error.contains(reason) && reloaded.expose() == good, "{error}");
    }
    fs::remove_file(&file).unwrap();
    wait_until("it warns", || log.count("(still using the previous ones): cannot read the secret") > 0);
    assert!(has_metric(&server, "quorate_credentials_reload_failed", 1));
    assert!(is_open(&mut connect(&address, derived(&secret(), Role::Client)).unwrap()));
    // Opening a pipe that has no writer would block.
    assert!(std::process::Command::new("mkfifo").arg(&file).status().unwrap().success());
    assert!(reloaded.reload().unwrap_err().to_string().contains("missing or not a regular file"));
    replace(&file, &format!("# since May\n\n{good}"));
    wait_until("the problem has ended", || has_metric(&server, "quorate_credentials_reload_failed", 0));
}

#[test]
fn certificates_are_replaced_and_their_expiry_is_reported() {
    const EXPIRY: &str = "quorate_certificate_expiry_timestamp_seconds";
    const YEAR_2100: u64 = 4_102_444_800;
    let (data, [address], log) = (tempfile::tempdir().unwrap(), real_addresses(), Log::default());
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let paths = ["authority", "certificate", "key"].map(|name| data.path().join(name));
    let install = |authority: &str, [certificate, key]: [String; 2]| {
        paths
            .iter()
            .zip([authority, &certificate, &key])
            .for_each(|(path, contents)| replace(path, contents));
    };
    install(&old.certificate, old.issue(Role::Server, 2100));
    let century = Duration::from_secs(100 * 365 * 24 * 3600);
    let tls = Tls::from_pem_files(&paths[0], &paths[1], &paths[2]).unwrap().with_expiry_warning(century);
    let builder = server(&data.path().join("data"), &address, TcpOptions::default());
    let server = start(builder.tls(tls.clone()).logger(log.logger()));
    wait_until("it warns", || log.count("this server's certificate expires at 2100-01-01T00:00:00Z") > 0);
    assert!(has_metric(&server, EXPIRY, YEAR_2100));
    let mut connection = connect(&address, old.credential(Role::Client)).unwrap();

    let ([certificate, _], [_, key]) = (old.issue(Role::Server, 2200), old.issue(Role::Server, 2200));
    let bad = [
        ([certificate, key], "cannot be used"),
        (old.issue(Role::Server, 2001), "expired at 2001"),
        (old.issue(Role::Client, 2200), "is for the role `client`"),
        (new.issue(Role::Server, 2200), "fails verification against the CA"),
    ];
    for (files, reason) in bad {
        install(&old.certificate, files);
        let error = tls.reload().unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(tls.expires_at(), UNIX_EPOCH + Duration::from_secs(YEAR_2100));
    }

    install(&format!("{}{}", old.certificate, new.certificate), new.issue(Role::Server, 2200));
    wait_until("the server reads the files by itself", || !has_metric(&server, EXPIRY, YEAR_2100));
    let mut newer = connect(&address, new.credential(Role::Client)).unwrap();
    assert!(is_open(&mut connection) && is_open(&mut newer));
    replace(&paths[0], &new.certificate);
    tls.reload().unwrap();
    assert!(!is_open(&mut connection) && is_open(&mut newer));
}
