//! Networks that lose, duplicate, delay or reorder messages, with one fault at a time. The random schedules combine
//! them.

use interop::{Cluster, Packet};
use rand::{Rng as _, SeedableRng as _, seq::SliceRandom as _};
use rand_pcg::Pcg64Mcg;

use super::each_leader;

/// Every message arrives twice. The second copy comes after later messages.
#[test]
fn doubled_messages() {
    under(|| |_, packets| packets.extend(packets.clone()));
}

/// Messages that were sent in the same tick arrive in random order.
#[test]
fn reordered_messages() {
    under(|| |random, packets| packets.shuffle(random));
}

/// Every third message is lost.
#[test]
fn lost_messages() {
    under(|| |random, packets| packets.retain(|_| random.random_ratio(2, 3)));
}

/// Half of the messages arrive one tick later, or even two.
#[test]
fn delayed_messages() {
    under(|| {
        let mut late = Vec::new();
        move |random, packets| {
            let (now, later) = packets.drain(..).partition(|_| random.random_bool(0.5));
            let before = std::mem::replace(&mut late, later);
            *packets = now;
            packets.extend(before);
        }
    });
}

/// Clients propose and read at all nodes with such a network. After the faults have ended, all nodes must agree.
fn under<NetworkConditions: FnMut(&mut Pcg64Mcg, &mut Vec<Packet>)>(
    conditions: impl Fn() -> NetworkConditions,
) {
    for (mixture, leader) in each_leader(3).chain(each_leader(5).step_by(7)) {
        let mut conditions = conditions();
        let mut random = Pcg64Mcg::seed_from_u64(leader);
        let mut cluster = Cluster::of(&mixture);
        cluster.elect(leader);
        for number in 0..60 {
            let id = random.random_range(cluster.ids());
            cluster.on(id, |node| node.propose(&number.to_string()));
            cluster.read(id);
            cluster.ids().for_each(|id| cluster.tick(id));
            let mut packets: Vec<_> = cluster.network.in_flight.drain(..).collect();
            conditions(&mut random, &mut packets);
            packets.iter().for_each(|packet| cluster.deliver(packet));
        }
        cluster.pass(60);
        let leader = cluster.leader().expect("somebody leads");
        cluster.propose(leader, "last");
        cluster.pass(5);
        cluster.assert_agreement(cluster.ids());
        assert!(cluster.answered.len() > 3, "{mixture}: reads are answered");
    }
}
