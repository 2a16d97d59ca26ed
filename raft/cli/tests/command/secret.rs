//! Tests `quorate secret`.

use std::{fs, os::unix::fs::PermissionsExt as _};

use super::*;

#[test]
fn derived_secrets_enforce_roles() {
    let data = tempfile::tempdir().unwrap();
    let quorate = |line: &str| run(Command::new(COMMAND).current_dir(data.path()).args(line.split(' ')));
    let lines = [
        "new cluster",
        "derive admin --role admin --from cluster",
        "derive client --role client --from admin",
    ];
    for (line, file) in lines.into_iter().zip(["cluster", "admin", "client"]) {
        assert_eq!(quorate(&format!("secret {line}")).code, 0, "{line}");
        assert_eq!(fs::metadata(data.path().join(file)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let rejected = [
        ("new cluster", "never overwritten"),
        ("derive up --role admin --from client", "for the role `client`"),
    ];
    for (line, reason) in rejected {
        let ran = quorate(&format!("secret {line}"));
        assert!(ran.code == 1 && ran.errors.contains(reason), "{ran:?}");
    }

    let address = &free_addresses(1)[0];
    let builder = Server::builder(data.path().join("data"))
        .listen(address)
        .secret_file(data.path().join("cluster"))
        .unwrap();
    let _server = builder.start(()).unwrap();
    wait_until("an admin gets the status", || {
        quorate(&format!("status -s {address} --secret-file admin")).code == 0
    });
    for command in ["status", "groups", "remove n1 --yes", "backup file"] {
        let ran = quorate(&format!("{command} -s {address} --secret-file client"));
        assert!(
            ran.code == 1 && ran.errors.contains("quorate secret derive --role admin"),
            "{command}: {ran:?}"
        );
    }
}
