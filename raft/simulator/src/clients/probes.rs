//! Probes: requests that all clients must complete while the cluster is able to serve them.

use std::collections::BTreeMap;

use quorate::{Consistency, client::CallError};

use super::{
    Client, POLL,
    caller::{Caller, ClientId, Operation},
};
use crate::{
    commands::View,
    context::{local, name_of},
    os,
    plan::ClientRoute,
};

/// The operations of a [`ProbeKind::Requests`] probe.
pub const OPERATIONS: [Operation; 8] = [
    Operation::Query(Consistency::Local),
    Operation::Query(Consistency::Sequential),
    Operation::Query(Consistency::Linearizable),
    Operation::Query(Consistency::Lease),
    Operation::Call,
    Operation::Read,
    Operation::WaitUntil,
    Operation::Watch,
];

/// What the main thread and the clients tell each other about a probe.
#[derive(Default)]
pub struct Probes {
    pub current: Option<Probe>,
    /// What each client that has started the probe is waiting for, or `None` once it has finished.
    pub(crate) results: BTreeMap<ClientId, Option<String>>,
    /// The host whose state machine is blocked by a slow query, and therefore cannot serve a probe.
    pub(crate) blocked_host: Option<usize>,
    /// How many commands clients have sent without waiting for them. They delay a probe.
    pub abandoned_commands: u32,
}

/// One liveness check.
#[derive(Clone)]
pub struct Probe {
    pub(crate) number: u64,
    pub kind: ProbeKind,
    pub(crate) groups: Vec<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProbeKind {
    /// Each client sends one command. Clients configured with a single address first reconnect to the host
    /// with this index.
    Connect(usize),
    /// Clients send no request. From now on, connected clients are expected to know all server addresses.
    AddressesAnnounced,
    /// Each client sends one command.
    Call,
    /// Each client sends a request of each kind.
    Requests,
    /// The first client takes a lease and waits for it to expire, while no other client sends anything.
    Lease,
    /// The first client waits for a change, and must be notified promptly.
    Notification,
}

impl Client {
    /// Runs the current probe unless this client has already started it. Returns whether the probe was run.
    pub(super) fn answer_probe(&mut self) -> bool {
        let Some(probe) = local::<Probes>().borrow().current.clone() else { return false };
        if !self.answers_probes || probe.number == self.last_probe {
            return false;
        }
        self.last_probe = probe.number;
        self.run_probe(&probe);
        true
    }

    /// Retries each probe request until it succeeds or the main thread ends the probe.
    fn run_probe(&mut self, probe: &Probe) {
        type Check = Box<dyn Fn(&Caller) -> Result<View, CallError>>;
        let of_operation = |operation: Operation| {
            (format!("{operation:?}"), Box::new(move |caller: &Caller| caller.execute(operation)) as Check)
        };
        let checks: Vec<(String, Check)> = match probe.kind {
            ProbeKind::Connect(host) => {
                if self.program.route == ClientRoute::OneAddress {
                    self.connect(Some(host));
                }
                vec![of_operation(Operation::Call)]
            }
            ProbeKind::AddressesAnnounced => Vec::new(),
            ProbeKind::Call => vec![of_operation(Operation::Call)],
            ProbeKind::Requests => OPERATIONS.map(of_operation).into(),
            ProbeKind::Lease | ProbeKind::Notification if self.id.number > 0 => Vec::new(),
            ProbeKind::Lease => vec![("a lease".to_owned(), Box::new(Caller::check_lease))],
            ProbeKind::Notification => vec![("a watch".to_owned(), Box::new(Caller::check_notification))],
        };
        let own = self.own_group;
        for group in probe.groups.iter().filter(|group| own.is_none_or(|own| own == **group)) {
            for (name, check) in &checks {
                let mut waits_for = format!("{name} in {}", name_of(*group));
                while self.publish(probe, Some(waits_for)) {
                    let error = match self.caller(*group).map(|caller| check(&caller)) {
                        Some(Ok(view)) if !view.is_foreign => break,
                        Some(Err(error)) => error.to_string(),
                        _ => "no handle for the group".to_owned(),
                    };
                    waits_for = format!("{name} in {} ({error})", name_of(*group));
                    os::sleep(POLL);
                }
            }
        }
        self.learn_addresses(probe.kind == ProbeKind::AddressesAnnounced);
        self.publish(probe, None);
    }

    /// Tells the main thread what the client is waiting for. Returns false if the probe is over.
    fn publish(&self, probe: &Probe, waits_for: Option<String>) -> bool {
        let probes = local::<Probes>();
        let mut probes = probes.borrow_mut();
        let is_current = probes.current.as_ref().is_some_and(|current| current.number == probe.number);
        if is_current {
            probes.results.insert(self.id, waits_for);
        }
        is_current
    }
}
