//! Builds a server's controllers, and starts their threads and loops.

use std::{io, sync::Arc, time::Duration};

use slog::o;

use super::{assembly::StartingServer, builder::Settings, shutdown::Threads};
use crate::{
    cluster::{
        backup::Backups,
        bootstrap::{Discovery, Registrar, RivalDetector},
        divergence::Verifier,
        membership::{Lifecycle, MembershipController, PlacementController, PriorityController},
        monitoring::{Reporter, Watchdog},
        operations::Operations,
        repair::{Rebuilder, RepairController, Repairer, Scrubber},
        skip::Skipper,
        upgrade::Upgrader,
    },
    env::thread,
    metadata::OptionalAddress,
    rpc::Dispatcher,
    services::{Services, reconciler},
    util::oneshot,
};

/// The controllers that run on the [`reconciler`] thread, and their arguments.
struct Controllers {
    /// Holds the controllers that also serve requests.
    dispatcher: Arc<Dispatcher>,
    placement: PlacementController,
    membership: MembershipController,
    upgrader: Upgrader,
    priorities: PriorityController,
    discovery: Discovery,
    rivals: RivalDetector,
    lifecycle: Lifecycle,
    address: OptionalAddress,
    dir_id: u64,
    seeds: Vec<String>,
    join_timeout: Duration,
}

impl StartingServer {
    /// Starts all controllers. Returns the dispatcher that routes requests to them.
    pub(super) fn start_controllers(
        self,
        services: &Services,
        repairer: Repairer,
        threads: &mut Threads,
    ) -> io::Result<Arc<Dispatcher>> {
        let Self { settings, directory, address, events, .. } = self;
        let Settings { config, mode, dropped_lines, .. } = settings;
        let seeds = mode.addresses().to_vec();
        let creates_alone = mode.creates_alone(&address);
        // Controllers that are built from `named` add this server's ID to each log line.
        let server = services.metadata.server.to_string();
        let logger = services.conditions.logger().new(o!("node" => server));
        let named = &Services { conditions: services.conditions.with_logger(logger), ..services.clone() };

        let verifier = Arc::new(Verifier::new(services));
        let watchdog = Arc::new(Watchdog::new(services, &verifier, dropped_lines));
        let reporter = Arc::new(Reporter::new(named, &watchdog, &verifier, events));
        let skipper = Arc::new(Skipper::new(services));
        let rebuilder = Rebuilder::new(services, &verifier);
        let dispatcher = Arc::new(Dispatcher {
            metadata: Arc::clone(&services.metadata),
            replicas: Arc::clone(&services.replicas),
            versions: Arc::clone(&services.stores.versions),
            reporter: Arc::clone(&reporter),
            verifier: Arc::clone(&verifier),
            registrar: Arc::new(Registrar::new(named, creates_alone)),
            operations: Arc::new(Operations::new(named, &skipper, rebuilder, &watchdog)),
            skipper,
            backups: Backups::new(services),
        });
        services.peers.set_local(Arc::downgrade(&dispatcher) as _);

        let after_check = move || reporter.refresh_status();
        watchdog.start(&mut threads.watchdog, &directory, services, after_check)?;
        let scrubber = Scrubber::new(config.scrub_interval, config.scrub_bytes_per_second);
        RepairController::new(services, repairer, seeds.clone()).start(&mut threads.repairs, scrubber)?;

        let controllers = Controllers {
            dispatcher: Arc::clone(&dispatcher),
            placement: PlacementController::new(services, &verifier),
            membership: MembershipController::new(named),
            upgrader: Upgrader::new(named),
            priorities: PriorityController::new(services),
            discovery: Discovery::new(services),
            rivals: RivalDetector::new(services, creates_alone),
            address,
            dir_id: directory.identity().dir_id,
            lifecycle: Lifecycle::new(services, directory),
            seeds,
            join_timeout: config.join_timeout,
        };
        controllers.spawn(services, threads)?;
        Ok(dispatcher)
    }
}

impl Controllers {
    fn spawn(self, services: &Services, threads: &mut Threads) -> io::Result<()> {
        let (running, stopped) = oneshot::channel();
        threads.reconciler = Some(running);
        threads.priorities = Some(self.priorities.clone());
        let in_use = services.runtime.use_directory();
        thread::spawn("quorate-reconciler", move || {
            // This consumes the controllers. They hold the data directory and values that the application
            // owns, so shutdown must wait until they are dropped.
            self.run(stopped);
            drop(in_use);
        })?;
        Ok(())
    }

    /// Runs all loops until the sender of `stopped` is dropped, or the server is removed from the cluster.
    fn run(mut self, stopped: oneshot::Receiver<()>) {
        let Dispatcher { registrar, reporter, skipper, verifier, .. } = &*self.dispatcher;
        let ticker = &reconciler::Ticker::default();
        let removed = self.discovery.run(ticker, &self.address, &self.seeds);
        let loops: Vec<reconciler::Loop<'_>> = vec![
            Box::pin(self.placement.run(ticker)),
            Box::pin(registrar.run(ticker, &self.address, self.dir_id)),
            Box::pin(reporter.log_readiness(ticker)),
            Box::pin(skipper.record_applied(ticker)),
            Box::pin(skipper.restart_unblocked(ticker)),
            Box::pin(skipper.unblock_halted(ticker)),
            Box::pin(self.membership.watch_joins(ticker, self.join_timeout)),
            Box::pin(self.membership.run(ticker)),
            Box::pin(self.upgrader.report_program(ticker)),
            Box::pin(self.priorities.run(ticker)),
            Box::pin(self.upgrader.run(ticker)),
            Box::pin(verifier.compare_new_digests(ticker)),
            Box::pin(verifier.run(ticker)),
            Box::pin(self.rivals.run(&self.seeds)),
            Box::pin(self.lifecycle.run(ticker, removed)),
            Box::pin(async {
                stopped.await;
            }),
        ];
        reconciler::run(ticker, loops);
    }
}
