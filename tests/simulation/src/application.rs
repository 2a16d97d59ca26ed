//! The servers of the library's own tests, which replicate the bare ledger.

use std::{sync::Arc, time::Duration};

use quorate::{node::Failure, server::ServerError, state::OnDisk};
use quorate_simulator::{
    Random,
    commands::LATEST,
    context::Context,
    ledger::{Argument, Contents},
    os,
    plan::Plan,
    servers::{
        api::{self, AnyServer, ServerOptions},
        handle::Handle,
        logger::logger,
        program::{Application, Program},
    },
};

use crate::{
    checks::{counters, feed},
    clients,
    database::Database,
    scenarios::failures,
};

pub(crate) struct BuiltIn;

impl Application for BuiltIn {
    fn start_spread(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn starts_with_latest(&self, _plan: &Plan, random: &mut Random) -> bool {
        random.per_mille(300)
    }

    fn joins_with_latest(&self, random: &mut Random) -> bool {
        random.per_mille(800)
    }

    fn has_movable_data(&self) -> bool {
        true
    }

    fn start_server(
        &self,
        context: &Context,
        place: (usize, &str),
        options: &ServerOptions,
    ) -> Result<Box<dyn AnyServer>, ServerError> {
        start_server(context, place, options)
    }

    fn on_started(&self, program: &Arc<Program>) {
        counters::reset(program.host);
        clients::spawn_local(program);
    }

    fn on_group_started(&self, program: &Program, group: usize, handle: &Arc<dyn Handle>) {
        let host = program.host;
        if feed::has_subscribers(&program.context, host) {
            let context = program.context.clone();
            let handle = Arc::clone(handle);
            os::spawn("subscriber", move || feed::run(&context, host, group, &*handle));
        }
    }

    fn on_status(&self, program: &Program) {
        counters::check(program);
    }

    fn expects(&self, failure: &Failure) -> bool {
        failures::is_planted(failure)
    }
}

/// Starts a server in the current process. `place` is its host index and data directory.
pub(crate) fn start_server(
    context: &Context,
    place: (usize, &str),
    options: &ServerOptions,
) -> Result<Box<dyn AnyServer>, ServerError> {
    let logger = logger(context);
    match (context.is_on_disk(), options.is_latest) {
        (false, _) => api::start_in_memory(context, place, options, logger),
        (true, false) => api::start(context, place, options, logger, database::<1>),
        (true, true) => api::start(context, place, options, logger, database::<LATEST>),
    }
}

fn database<const VERSION: u32>(
    context: &Context,
    group: usize,
    argument: Argument,
) -> OnDisk<Database<VERSION>> {
    let context = context.clone();
    let incarnation = context.lock().groups[group].incarnation;
    OnDisk::new(move |directory| {
        // If the group was removed, `start` may recreate it, and all its voters must then seed their
        // databases with identical contents.
        let may_create = {
            let state = &context.lock().groups[group];
            group > 0 && (!state.is_wanted || state.incarnation != incarnation || !state.removed.is_empty())
        };
        let argument = if may_create { Argument::Original } else { argument };
        Database::open_or_seed(directory, Contents::initial(group, argument))
    })
}
