//! Tests invalid input and unreachable servers.

use super::*;

/// Runs the command without a cluster.
fn run_without_cluster(arguments: &[&str]) -> Ran {
    run(Command::new(COMMAND).args(arguments))
}

#[test]
fn errors_say_what_to_do() {
    let cluster = Cluster::of(1);
    let (address, secret) = (&cluster.addresses[0][..], cluster.secret_file());
    let other = cluster.data.path().join("other");
    std::fs::write(&other, "fedcba9876543210fedcba9876543210").unwrap();
    let (secret, other) = (secret.to_str().unwrap(), other.to_str().unwrap());
    let nobody = &free_addresses(1)[0];
    let cases: [(&[&str], i32, &str); 13] = [
        (&["status", "--timeout", "5s"], 2, "only to cluster changes and backups"),
        (&["remove", "n1", "--json"], 2, "does not support --json"),
        (&["status"], 2, "no server specified; use --server"),
        (&["status", "--server", "10.0.0.1"], 2, "expected a single host:port"),
        (&["status", "--server", nobody], 3, "connection failed"),
        (&["transfer", "n1", "--server", nobody], 3, "connection failed"),
        (&["status", "--server", address], 3, "(`secret_file` or TLS)"),
        (&["status", "--server", address, "--secret-file", other], 3, "secret"),
        (&["status", "--server", address, "--secret-file", "/nowhere"], 1, "/nowhere"),
        (&["transfer", "n7", "--server", address, "--secret-file", secret], 1, "n7"),
        (
            &["transfer", "10.0.0.7:1", "--server", address, "--secret-file", secret],
            1,
            "its servers are n1 at",
        ),
        (&["remove", "n1", "--server", address, "--secret-file", secret], 2, "add --yes"),
        (
            &["replace", "n1", nobody, "--yes", "--server", address, "--secret-file", secret],
            1,
            "is not a server of this cluster",
        ),
    ];
    for (arguments, code, text) in cases {
        let ran = run_without_cluster(arguments);
        assert_eq!(ran.code, code, "{arguments:?}: {ran:?}");
        assert!(ran.errors.contains(text) && ran.output.is_empty(), "{arguments:?}: {ran:?}");
    }
}

#[test]
fn connection_options_are_read_from_environment() {
    let cluster = Cluster::of(1);
    let mut command = Command::new(COMMAND);
    command.arg("members").env("QUORATE_SERVER", &cluster.addresses[0]);
    let ran = run(command.env("QUORATE_SECRET_FILE", cluster.secret_file()));
    assert_eq!(ran.code, 0, "{ran:?}");
}

#[test]
fn broken_pipe_on_stdout_is_not_an_error() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let ended = Command::new(COMMAND).args(["completions", "bash"]).stdout(writer).output().unwrap();
    assert_eq!((ended.status.code(), ended.stderr), (Some(0), Vec::new()));
}

#[test]
fn each_shell_gets_completions() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let ran = run_without_cluster(&["completions", shell]);
        assert!(ran.code == 0 && ran.output.contains("balance-leaders"), "{shell}: {}", ran.errors);
    }
}
