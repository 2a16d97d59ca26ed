//! `Duration::MAX` means that there is no limit, in every timeout and option.

use quorate::{Consistency::Sequential, admin::Admin, server::ServerConfig};

use super::*;

const MAX: Duration = Duration::MAX;

fn without_limits(config: &mut ServerConfig) {
    config.tcp.timeout = MAX;
}

fn count() -> Command {
    Command::Count("a".to_owned())
}

#[test]
fn servers_groups_clients_and_admins_work_without_limits() {
    let (data, [first, second]) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let start = |builder: ServerBuilder<Words>| {
        let server = builder.timeout(MAX).configure(without_limits).start(Words::default()).unwrap();
        server.with_timeout(MAX)
    };
    let one = start(server(data.path(), &first));
    assert_eq!((one.call(add("a")), one.call(add("a"))), (Ok(1), Ok(2)));
    assert_eq!(one.call_async(add("a")).wait(MAX), Ok(3));
    assert_eq!((one.read(|_| 1), one.read_async(|_| 1).wait(MAX)), (Ok(1), Ok(1)));
    assert_eq!((one.wait_until(|_| Some(1)), one.wait_until_async(|_| Some(1)).wait(MAX)), (Ok(1), Ok(1)));

    let two = start(server(data.path(), &second).join(&first));
    for server in [&one, &two] {
        let group = server.group("orders").on([&first]).timeout(MAX).start(Words::default()).unwrap();
        let group = group.with_timeout(MAX);
        let added = group.call(add("a"));
        assert_eq!([group.query(count()), group.watch(count(), &0)], [added.clone(), added]);
        assert_eq!((group.read(|_| 1), group.wait_until(|_| Some(1))), (Ok(1), Ok(1)));
    }

    let client = Client::<Words>::builder([&first]).secret(secret()).timeout(MAX).connect();
    assert_eq!((client.call(add("a")), client.call(add("a"))), (Ok(4), Ok(5)));
    let reads = [
        client.query(count()),
        client.with_consistency(Sequential).query(count()),
        client.watch(count(), &0),
        client.query_async(count()).wait(MAX),
        client.read(|words| words.0["a"]),
    ];
    assert_eq!(reads, [const { Ok(5) }; 5]);

    let admin = Admin::builder([&first]).secret(secret()).timeout(MAX).connect();
    assert_eq!((admin.status().unwrap().servers.len(), admin.groups().unwrap().len()), (2, 1));
    admin.group("orders").status().unwrap();
    admin.group("main").transfer(&second).wait(MAX).unwrap();
    admin.backup(data.path().join("backup")).wait(MAX).unwrap();
    [two, one].iter().for_each(|server| server.stop().unwrap());
}

#[test]
fn a_server_works_whose_ticks_never_end() {
    let (data, [address, absent]) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let builder = server(data.path(), &address).configure(without_limits);
    let server = builder.configure(|config| config.node.tick = MAX);
    let server = server.start(Words::default()).unwrap().with_timeout(PATIENCE);
    assert_eq!(server.call(add("a")), Ok(1));
    server.stop().unwrap();

    let initial_member =
        super::server(data.path(), &absent).cluster([&address, &absent]).configure(without_limits);
    let error = initial_member.timeout(Duration::ZERO).start(Words::default()).map(drop).unwrap_err();
    assert!(matches!(error, ServerError::TimedOut(_)), "{error}");
}
