//! Two living copies of one node's data: each is a node that has forgotten nothing, and together they vote twice.

use std::time::Duration;

use quorate::transport::tcp::{ConnectionRefusal, TcpOptions};

use crate::tcp::{
    support::{cluster::with_backoff, recorder::Endpoint},
    wait::eventually,
};

#[test]
fn two_processes_with_the_same_data_are_noticed_on_both_sides_and_one_alone_is_heard_again() {
    let tcp = TcpOptions { timeout: Duration::from_millis(450), ..with_backoff(Duration::from_millis(100)) };
    let peer = Endpoint::new(1, tcp.clone());
    let (mut original, copy) = (Endpoint::new(2, tcp.clone()), Endpoint::new(2, tcp));
    peer.knows(2, &original);
    original.knows(1, &peer);
    copy.knows(1, &peer);
    let refused = |duplicate: &Endpoint| duplicate.peer(1).refused(ConnectionRefusal::DuplicateNode);
    eventually("the peer and both duplicates notice", || {
        let noticed = peer.statistics().refused(ConnectionRefusal::DuplicateNode);
        (noticed > 0 && refused(&original) > 0 && refused(&copy) > 0).then_some(())
    });
    copy.transport.stop();
    peer.record(|record| record.messages.clear());
    original.send_until_heard(2, 1, &peer);
}
