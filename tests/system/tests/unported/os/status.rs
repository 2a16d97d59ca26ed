//! What a server tells about its cluster while another one hangs. The time is simulated, so the bounds are exact.

use std::{sync::Arc, time::Duration};

use quorate::{NodeId, Server};
use quorate_simulator::os::sleep;

use crate::{
    SECOND, check,
    cluster::{ADDRESSES, Sum},
    machine,
};

#[test]
fn scrapes_and_probes_wait_for_no_other_server() {
    check(|os| {
        let starting = [1, 2, 3].map(|number| {
            let process = machine(&os, number).start_process("server");
            let started = process.spawn("main", move || {
                let builder = Server::open("/data")
                    .listen(ADDRESSES[usize::from(number) - 1])
                    .insecure()
                    .logger(quorate::logging::discard());
                let builder = builder.configure(|config| config.disk.segment_bytes = 64 << 10);
                Arc::new(builder.cluster(ADDRESSES).start(Sum::default()).unwrap())
            });
            (process, started)
        });
        let [(process, server), _second, (frozen, _third)] =
            starting.map(|(process, started)| (process, started.join().unwrap()));
        let observe = move || {
            let (metrics, gauge) =
                (server.metrics(), |failures| format!("quorate_fault_tolerance{{node=\"n1\"}} {failures}"));
            assert!(!metrics.render().contains("quorate_available"), "zero would raise an alarm");
            sleep(6 * SECOND);
            assert!(metrics.render().contains(&gauge(1)));
            frozen.pause();
            for _ in 0..40 {
                sleep(SECOND / 4);
                let begin = os.now();
                drop(metrics.render());
                assert_eq!(server.server_status().liveness_failures().count(), 0);
                assert!(os.now() < begin + Duration::from_millis(10));
            }
            assert!(metrics.render().contains(&gauge(0)));
            assert!(server.admin().status().unwrap().unreachable.keys().eq(&[NodeId(3)]));
            frozen.resume();
        };
        process.spawn("prometheus", observe).join().unwrap();
    });
}
