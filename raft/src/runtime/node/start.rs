//! Assembles the parts of a node and starts it.

use std::{sync::Arc, time::Duration};

use slog::{Logger, o};

use super::{
    Node,
    running::{Parts, RunningNode},
    validate::{check_descriptors, check_message_size, check_request_timeout, check_storage_is_not_lost},
};
use crate::{
    consensus::{Config, StorageWriter},
    env::thread::ThreadId,
    group::GroupId,
    health::Conditions,
    logging,
    runtime::{
        clock::{Clock as _, SystemClock},
        driver::{
            Driver,
            applier::{AnyApplier, supervisor::Supervisor},
            writer::Writer,
        },
        error::StartError,
        handle::Handle,
        host::Host,
        main_loop::{
            MainLoop,
            effects::NodeEffects,
            executors::{ApplyExecutor, WriteExecutor},
            mailbox::{Control, LoopSender, Senders, channels},
            stall_detector::StallDetector,
        },
        options::{ApplyOn, Options},
        quiesce::registry::Registration,
        scheduler::{LoopWaker, Runnable},
    },
    state_machine::StateMachine,
    transport::Transport,
    util::latch::{Ended, LatchGuard},
};

/// A state machine, and what handles its failures. Without a supervisor, a failure stops the node.
type Supervised<S> = (S, Option<Box<dyn Supervisor<S>>>);

/// See [`Host::start`].
fn start<S: StateMachine>(
    host: &Host,
    config: Config,
    options: &Arc<Options>,
    (state_machine, supervisor): Supervised<S>,
    storage: impl StorageWriter + 'static,
    transport: impl Transport + 'static,
    conditions: &Conditions,
) -> Result<Node<S>, StartError> {
    let logger = conditions.logger().new(o!("node" => config.id.to_string()));
    let conditions = conditions.with_logger(logger.clone());
    check_request_timeout(&config, options)?;
    check_message_size(&config, &transport)?;
    check_storage_is_not_lost(config.id, &storage, &transport)?;
    check_descriptors(&transport, &logger);
    let heartbeat = options.tick.saturating_mul(config.heartbeat_ticks);
    let stall_detector = StallDetector::new(heartbeat, conditions.clone());
    let (mut driver, writer, mut applier) =
        Driver::open(config, Arc::clone(options), state_machine, storage, logger)?;
    crate::env::observe(transport.group().0, &mut driver.raw);
    driver.conditions = conditions;
    if let Some(supervisor) = supervisor {
        applier.supervise(supervisor, &mut driver);
    }
    // A durable state machine waits for its disk, so it must not run on the loop's thread.
    let apply_on = if applier.state_machine().is_durable() { ApplyOn::OwnThread } else { options.apply_on };
    let (senders, applier, end) =
        run(host, driver, writer, Box::new(applier), apply_on, Box::new(transport), stall_detector)?;
    let handle = Handle::new(senders, apply_on == ApplyOn::AnyThread, host.workers().pool().clock);
    Ok(Node {
        handle,
        end: Some(end),
        applier,
        timeout: stop_deadline(options),
        flushes_log: false,
        _host: host.clone(),
    })
}

/// Connects the parts of a node, and has the workers run its loop. Returns the channels into the loop, the id of the
/// applier's thread if it has one, and the signal for the end of the node.
fn run(
    host: &Host,
    mut driver: Driver,
    mut writer: Writer<impl StorageWriter + 'static>,
    applier: Box<dyn AnyApplier>,
    apply_on: ApplyOn,
    transport: Box<dyn Transport>,
    stall_detector: StallDetector,
) -> Result<(Senders, Option<ThreadId>, Ended), StartError> {
    let (pool, metrics) = (host.workers().pool(), Arc::clone(host.metrics()));
    let (clock, options) = (pool.clock, Arc::clone(&driver.options));
    driver.limit_by(host.budget().share());
    let running = RunningNode::new(pool);
    let runnable: Arc<dyn Runnable> = Arc::clone(&running) as _;
    let waker = LoopWaker::of(Arc::clone(&runnable));
    let (senders, mailbox) = channels(&driver, &waker, Arc::clone(&metrics));
    let (clients, control) = (applier.clients(), senders.control.clone());
    writer.on_compaction_needed(move || {
        // If this fails, the node has stopped and needs no snapshot.
        let _stopped = control.send(Control::CompactionNeeded);
    });
    let writer = WriteExecutor::start(writer, host.writer(), Arc::clone(&metrics), senders.control.clone())
        .map_err(StartError::Thread)?;
    let applier = ApplyExecutor::start(applier, apply_on, &options, driver.raw.id(), &senders)
        .map_err(StartError::Thread)?;
    let applier_thread = applier.thread_id();
    let effects = NodeEffects {
        registration: register(host, transport.group(), &senders.control),
        transport,
        writer,
        applier,
        apply_time: None,
        clients,
        to_control: senders.control.clone(),
        clock,
        metrics,
        stall_detector,
        snapshots: Arc::clone(host.snapshots()),
        snapshot: None,
    };
    let (alive, end) = LatchGuard::new();
    running.start(Parts::<_, SystemClock> {
        main_loop: MainLoop::new(driver, mailbox, clock.now()),
        effects,
        request_sender: Arc::clone(&senders.requests),
        shared: Arc::clone(&senders.shared),
        apply_queue: Arc::clone(host.apply_queue()),
        permit: None,
        stop_timeout: options.overrides.stop_timeout,
        ends: Arc::clone(host.ends()),
        alive,
    });
    pool.add(&runnable, options.tick);
    waker.call();
    Ok((senders, applier_thread, end))
}

/// Lets the node quiesce while it is idle, if its host watches the other servers.
fn register(
    host: &Host,
    group: GroupId,
    control: &LoopSender<Control>,
) -> Option<Registration<LoopSender<Control>>> {
    // The main group never quiesces, because it manages the servers and their groups.
    let heartbeat_thread = host.heartbeat_thread().filter(|_| group != GroupId::MAIN);
    heartbeat_thread
        .map(|heartbeat_thread| Registration::take(heartbeat_thread.registry(), group, control.clone()))
}

/// Returns the maximum time until a node has ended: to transfer leadership, to finish the loop, and to wait for the
/// other threads.
fn stop_deadline(options: &Options) -> Duration {
    let hand_over = options.tick.saturating_mul(options.stop_transfer_ticks);
    hand_over.saturating_add(options.overrides.stop_timeout.saturating_mul(2))
}

impl Host {
    /// Starts a node with the state that is in `storage`.
    ///
    /// The transport must pass messages from peers to the node's [`Handle`]. Until it does, the node
    /// receives nothing.
    ///
    /// # Errors
    /// [`StartError`] if the node cannot be started. No thread is left running then.
    ///
    /// # Panics
    /// If the state machine panics while it is restored.
    pub fn start<S: StateMachine>(
        &self,
        config: Config,
        options: Options,
        state_machine: S,
        storage: impl StorageWriter + 'static,
        transport: impl Transport + 'static,
        logger: Logger,
    ) -> Result<Node<S>, StartError> {
        let conditions = Conditions::new(logging::non_blocking(logger));
        let started =
            self.start_supervised(config, options, (state_machine, None), storage, transport, &conditions);
        logging::flush();
        let mut node = started?;
        node.flushes_log = true;
        Ok(node)
    }

    /// Like [`start`](Self::start), for a state machine that may have a supervisor, and a node that shares a registry of conditions.
    pub(crate) fn start_supervised<S: StateMachine>(
        &self,
        config: Config,
        options: Options,
        state_machine: Supervised<S>,
        storage: impl StorageWriter + 'static,
        transport: impl Transport + 'static,
        conditions: &Conditions,
    ) -> Result<Node<S>, StartError> {
        start(self, config, &self.share(options), state_machine, storage, transport, conditions)
    }
}
