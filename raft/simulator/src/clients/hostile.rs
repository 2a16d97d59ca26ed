//! A hostile client that uses a client secret to send requests reserved for admins and servers.

use std::{io, time::Duration};

use quorate::{
    internals::{RawClient, Verdict, sessions::SessionCommand},
    tcp::{Role, TcpOptions},
};

use crate::{
    Random,
    context::Context,
    counts::Count,
    os::{self, Machine},
    servers::config,
    violation::ensure,
};

/// The longest pause between two attacks. Also used as the connection's timeout.
const PAUSE: Duration = Duration::from_secs(4);

/// Starts the hostile client on `machine`, if the plan has secrets.
pub fn spawn(context: &Context, machine: &Machine) {
    if context.plan.secrets {
        let context = context.clone();
        machine.start_process("hostile client").spawn("client", move || run(&context));
    }
}

/// Sends forbidden requests to random servers during the fault phase. The target may be starting up, may host
/// a replica of the group, or may have to forward the request.
fn run(context: &Context) {
    let mut random = Random::new(context.plan.seed, &format!("hostile client at {:?}", context.now()));
    let options = TcpOptions { secret: config::secret(&context.plan, Role::Client), ..TcpOptions::default() };
    while context.now() < context.plan.fault_phase {
        os::sleep(random.duration(Duration::ZERO, PAUSE));
        let addresses: Vec<_> = context.lock().addresses.values().cloned().collect();
        let group = random.index(context.plan.groups.len() + 1).to_le_bytes()[0];
        if let Some(address) = random.pick(&addresses) {
            // The server may be down.
            let _attacked = attack(context, address, &options, group);
        }
    }
}

fn attack(context: &Context, address: &str, options: &TcpOptions, group: u8) -> io::Result<()> {
    let mut connection = RawClient::connect(address, options, PAUSE)?;
    let requests = requests(group);
    for (id, (_, request)) in (0..).zip(&requests) {
        connection.send(id, request)?;
    }
    for _ in &requests {
        let (id, verdict) = connection.receive()?;
        let message = || {
            let name = (0..).zip(&requests).find(|(number, _)| *number == id).map(|(_, (name, _))| name);
            format!("{address} allowed a client to {}: {verdict:?}", name.unwrap_or(&"send a request"))
        };
        let is_served = matches!(verdict, Verdict::Served(_));
        context.report(0, ensure(!is_served, "role-based access control", message));
        context.count(Count::RequestsForbidden);
    }
    Ok(())
}

/// Returns a description and the encoding of each forbidden request. See `docs/wire-format.md`.
fn requests(group: u8) -> Vec<(&'static str, Vec<u8>)> {
    let propose = |command: SessionCommand| {
        let command = command.encode();
        [&[1, 0, group, 0, 1, command.len().to_le_bytes()[0]], &command[..]].concat()
    };
    let system = |command: &[u8]| propose(SessionCommand::Plain([&[0xd1, 1], command].concat().into()));
    vec![
        ("force a new cluster", system(&[4, 7, 9, 1, 1, 0])),
        ("begin an epoch", system(&[0, 0])),
        ("activate a version", system(&[1, 2])),
        ("advance log time", propose(SessionCommand::AdvanceTime)),
        ("transfer leadership", vec![1, 0, group, 3, 1]),
        ("remove a server", vec![1, 6, 1, 0, 1]),
        ("remove a group", vec![1, 6, 2, 4, group]),
        ("take a backup", vec![1, 7]),
        ("pause the replicas", vec![1, 14, 0xff, 0x7f]),
        ("impersonate a forwarding server", vec![1, 12, group, 2]),
    ]
}
