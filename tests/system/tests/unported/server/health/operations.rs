//! Operations must not rely on a server that the status calls broken.

use super::*;

/// A state that has a bug on some servers.
#[derive(Clone, Serialize, Deserialize)]
struct Fragile {
    #[serde(skip)]
    has_bug: bool,
}

impl Replicated for Fragile {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {
        assert!(!self.has_bug, "a bug of this server");
    }
}

fn start_fragile(builder: ServerBuilder<Fragile>, has_bug: bool) -> Server<Fragile> {
    builder.logger(quorate::logging::discard()).start(Fragile { has_bug }).unwrap().with_timeout(PATIENCE)
}

fn start_orders(server: &Server<Fragile>, has_bug: bool) -> quorate::Group<Fragile> {
    server.group("orders").timeout(PATIENCE).start(Fragile { has_bug }).unwrap().with_timeout(PATIENCE)
}

#[track_caller]
fn await_obstacle(operation: &mut Operation, words: &str) {
    wait_until(&format!("the operation waits because of `{words}`"), || {
        match operation.wait(Duration::ZERO) {
            Err(AdminError::InProgress(obstacle)) => obstacle.contains(words),
            end => panic!("{end:?}"),
        }
    });
}

#[test]
fn l6_failed_replica_gets_neither_the_leadership_nor_a_vote() {
    let (data, [first, second]) = (tempfile::tempdir().unwrap(), free_addresses());
    let healthy = start_fragile(server_in(&data.path().join("1"), &first), false);
    let broken = start_fragile(server_in(&data.path().join("2"), &second).join(&first), true);
    let (orders, _failing) = (start_orders(&healthy, false), start_orders(&broken, true));
    let admin = admin(std::slice::from_ref(&first));
    admin.promote(&second).wait(PATIENCE).unwrap();
    let failed = "n2 says: cannot apply the log";

    orders.call(()).unwrap();
    await_health(&admin, None, &[failed]);
    assert_refused(admin.group("orders").transfer("n2"), failed);
    assert_refused(admin.remove("n1"), "the group orders would stop");
    admin.demote("n2").wait(PATIENCE).unwrap();
    assert_refused(admin.replace("n1", "n2"), "n2 cannot replace n1");

    healthy.call(()).unwrap();
    await_health(&admin, Some(0), &["this replica of the main group has stopped applying"]);
    assert_refused(admin.promote("n2"), failed);
    assert_eq!(healthy.server_status().read_replicas, [quorate::NodeId(2)]);
}

#[test]
fn l6_new_server_whose_state_fails_does_not_replace_a_healthy_one() {
    let (data, [first, second]) = (tempfile::tempdir().unwrap(), free_addresses());
    let healthy = start_fragile(server_in(&data.path().join("1"), &first), false);
    let orders = start_orders(&healthy, false);
    // The join cannot end before the group is started.
    let new = start_fragile(server_in(&data.path().join("2"), &second).join(&first), false);
    let mut replace = healthy.admin().replace("n1", "n2");
    await_obstacle(&mut replace, "n2 says: the group orders must have a replica");
    orders.call(()).unwrap();
    let _failing = start_orders(&new, true);
    await_obstacle(&mut replace, "n2 says: cannot apply the log");
    healthy.admin().remove("n2").wait(PATIENCE).unwrap();
    assert_refused(replace, "n2 was removed from the cluster");
    orders.call(()).unwrap();
}

#[test]
fn l6_promotion_of_a_stalled_learner_says_why_it_waits_and_is_cancelled_or_refused() {
    let (data, [first, second], disk) = (tempfile::tempdir().unwrap(), free_addresses(), Disk::default());
    let voter = server(data.path(), &first).start(Words::default()).unwrap().with_timeout(PATIENCE);
    let builder = server(data.path(), &second)
        .join(&first)
        .learner()
        .configure(|config| config.disk.file_system = Arc::new(disk.clone()));
    let learner = builder.start(Words::default()).unwrap();
    wait_for_read_replica(&voter, &second);
    // The promotion cannot end before the learner has started this group too.
    let _orders = voter.group("orders").timeout(PATIENCE).start(Words::default()).unwrap();
    let mut promotion = voter.admin().promote("n2");
    await_obstacle(&mut promotion, "n2 says: the group orders must have a replica");

    disk.hangs.store(true, Ordering::Relaxed);
    await_obstacle(&mut promotion, "n2 says: the disk has finished no write");
    voter.admin().demote("n2").wait(PATIENCE).unwrap();
    assert_refused(promotion, "another operation has demoted n2");
    assert_refused(voter.admin().promote("n2"), "n2 cannot get a vote");
    assert_eq!(voter.call(add("a")).unwrap(), 1);

    disk.hangs.store(false, Ordering::Relaxed);
    let _copy = learner.group("orders").timeout(PATIENCE).start(Words::default()).unwrap();
    let admin = admin(&[first, second]);
    await_health(&admin, Some(0), &[]);
    assert_refused(admin.replace("n1", "n9"), "no server n9 belongs to the cluster");
    admin.replace("n1", "n2").wait(PATIENCE).unwrap();
    assert_eq!(learner.with_timeout(PATIENCE).call(add("a")).unwrap(), 2);
}
