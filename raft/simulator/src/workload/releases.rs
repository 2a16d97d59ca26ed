//! The releases of the user's application: the latest, and optionally a previous one from which the servers
//! are upgraded.
//!
//! The ledger has three versions, while the user's state machine may have arbitrarily many. Ledger version 1
//! maps to all state machine versions that the previous release supports, version 2 to the next state machine
//! version, and version 3 to the rest.

use std::{
    any::TypeId,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::RangeInclusive,
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use quorate::state::EncodingError;

use super::{all, get};
use crate::{
    commands::{LATEST, View},
    context::{Context, local, names},
    os::Process,
    plan::{Action, Fault, Plan, Planned, Target},
    typed::{AnyState, AnyTypedWorkload, Initial, IsChange, Release, UserRequest},
    violation::{BrokenGuarantee, Violation, ensure},
};

/// A server's downtime during an upgrade.
const UPGRADE_TIME: Duration = Duration::from_millis(100);

const COMPATIBILITY: &str = "compatibility of programs";

/// What the checks of this module remember.
#[derive(Default)]
struct Releases {
    /// The machines whose servers were last started with the previous release.
    earlier_machines: BTreeSet<IpAddr>,
    /// How the watches of each group and release compare answers. Each watch sets its entry before it is sent.
    comparisons: BTreeMap<(usize, Release), IsChange>,
    /// The first reply to each command, and the name of the server that gave it. Keyed by the group and the digest of
    /// all commands up to that one.
    first_replies: BTreeMap<(usize, u64), (String, Bytes)>,
}

/// Records which release a server starts with on `machine`.
pub(crate) fn on_start(machine: IpAddr, is_latest: bool) {
    let releases = local::<Releases>();
    let earlier = &mut releases.borrow_mut().earlier_machines;
    if is_latest {
        earlier.remove(&machine);
    } else {
        earlier.insert(machine);
    }
}

/// Returns whether the server on `machine` was last started with the previous release.
pub(crate) fn runs_earlier(machine: IpAddr) -> bool {
    local::<Releases>().borrow().earlier_machines.contains(&machine)
}

/// Returns a group's workload for the given release.
fn workload_of(group: usize, release: Release) -> Option<Rc<dyn AnyTypedWorkload>> {
    match release {
        Release::Earlier => get(group)?.earlier(),
        Release::Latest => get(group),
    }
}

/// Returns the release whose state machine for `group` has the type `state`.
pub(crate) fn release_of(group: usize, state: TypeId) -> Option<Release> {
    let has_type =
        |release| workload_of(group, release).is_some_and(|workload| workload.state_type() == state);
    [Release::Latest, Release::Earlier].into_iter().find(|release| has_type(*release))
}

/// Records how a client of `release` compares answers. Only a watch knows that, because an answer type needs `PartialEq`
/// for nothing else.
pub(crate) fn register_watch(group: usize, release: Release, is_change: IsChange) {
    local::<Releases>().borrow_mut().comparisons.insert((group, release), is_change);
}

/// Returns whether a client of `release` sees no difference between two answers.
pub(crate) fn is_same_answer(group: usize, release: Release, seen: &Bytes, answer: &Bytes) -> bool {
    let is_change = local::<Releases>().borrow().comparisons.get(&(group, release)).copied();
    seen == answer || is_change.is_some_and(|is_change| !is_change(seen, answer))
}

/// Checks that the new release can decode a client's request.
pub(crate) fn check_request(
    group: usize,
    release: Release,
    request: &UserRequest,
) -> Result<(), BrokenGuarantee> {
    let (Some(server), Some(client)) = (get(group), workload_of(group, release)) else { return Ok(()) };
    let decoded = match request {
        UserRequest::Call(command) => server.decode_command(command),
        UserRequest::Query { query, .. } | UserRequest::Watch { query, .. } => server.decode_query(query),
    };
    decoded.map_err(|error| {
        let remedy = if matches!(error, EncodingError::UnknownField(_)) {
            "keep the field, and if the type has `tag`, `untagged`, `flatten` or a `Value`, do not add `alias` or \
             `skip_serializing_if` to it"
        } else {
            "keep all variants and fields of commands and queries, and give new fields a default"
        };
        let message = format!(
            "the new release cannot decode the {} from a client of the previous release ({}); {remedy}",
            describe(&*client, request),
            reason(&error)
        );
        BrokenGuarantee::new(COMPATIBILITY, message)
    })
}

/// Checks that a client can decode the reply or answer to its request.
pub(crate) fn check_response(
    group: usize,
    release: Release,
    request: &UserRequest,
    response: &Bytes,
) -> Result<(), BrokenGuarantee> {
    let Some(client) = workload_of(group, release) else { return Ok(()) };
    let (kind, decoded) = match request {
        UserRequest::Call(_) => ("reply", client.reply_digest(response)),
        UserRequest::Query { .. } | UserRequest::Watch { .. } => ("answer", client.answer_digest(response)),
    };
    let Err(error) = decoded else { return Ok(()) };
    let (name, remedy) = match release {
        Release::Earlier => {
            ("previous", "keep its old fields, and return new variants only to new commands and queries")
        }
        Release::Latest => ("new", "keep its old variants, and mark new fields `#[serde(default)]`"),
    };
    let request = describe(&*client, request);
    let reason = reason(&error);
    let message = format!(
        "a client of the {name} release cannot decode the {kind} to the {request} ({reason}); {remedy}"
    );
    Err(BrokenGuarantee::new(COMPATIBILITY, message))
}

fn describe(client: &dyn AnyTypedWorkload, request: &UserRequest) -> String {
    match request {
        UserRequest::Call(command) => format!("command {}", client.command_text(command)),
        UserRequest::Query { query, .. } | UserRequest::Watch { query, .. } => {
            format!("query {}", client.query_text(query))
        }
    }
}

/// Returns serde's description of a mismatch, without the library's guess at its cause.
fn reason(error: &EncodingError) -> String {
    if let EncodingError::TypeMismatch(reason) = error { reason.to_string() } else { error.to_string() }
}

/// Returns whether any workload is upgraded from a previous release.
pub(crate) fn has_earlier() -> bool {
    all().iter().any(|workload| workload.earlier().is_some())
}

/// Returns a group's initial state in the release that the current process runs.
pub(crate) fn initial_state(group: usize) -> Option<Initial> {
    let is_earlier = runs_earlier(Process::current().machine().host());
    let workload = get(group)?;
    match workload.earlier() {
        Some(earlier) if is_earlier => Some(earlier.state()),
        _ => Some(workload.state()),
    }
}

/// Returns the version of the user's state machine that is active when the cluster starts.
fn first_version(workload: &dyn AnyTypedWorkload) -> u32 {
    workload.earlier().map_or(1, |earlier| earlier.version())
}

/// Returns the versions of the user's state machine that are activated together with ledger version `of_ledger`.
pub(crate) fn versions(group: usize, of_ledger: u32) -> RangeInclusive<u32> {
    let (first, latest) = match get(group) {
        Some(workload) => (first_version(&*workload), workload.version()),
        None => (1, 1),
    };
    match of_ledger {
        1 => 2..=first,
        LATEST => first + 2..=latest,
        _ => first + 1..=latest.min(first + 1),
    }
}

/// Returns the version of the ledger that a query needs.
pub(crate) fn query_version(group: usize, query: &Bytes) -> u32 {
    let Some(workload) = get(group) else { return 1 };
    let is_known = workload.earlier().is_none_or(|earlier| earlier.decode_query(query).is_ok());
    if is_known { 1 } else { 2 }
}

/// Returns the version of the ledger that a command needs.
///
/// # Errors
/// Fails if the previous release cannot decode a command that is not gated on a new version.
pub(crate) fn needed_version(group: usize, command: &Bytes) -> Result<u32, BrokenGuarantee> {
    let Some(workload) = get(group) else { return Ok(1) };
    let upgrades_needed = workload.introduced_in(command).saturating_sub(first_version(&*workload));
    let needed = (upgrades_needed + 1).min(LATEST);
    if needed == 1
        && let Some(earlier) = workload.earlier()
        && let Err(error) = earlier.decode_command(command)
    {
        let message = format!(
            "the previous application version cannot decode a command; increase `VERSION` and return \
             it from `introduced_in`: {} ({error})",
            workload.command_text(command)
        );
        return Err(BrokenGuarantee::new(COMPATIBILITY, message));
    }
    Ok(needed)
}

/// Returns whether the replicas' states can be compared. During a rolling upgrade they cannot, because the
/// previous release may lack fields.
pub(crate) fn is_comparable(view: &View) -> bool {
    view.upgrades > 0 || !has_earlier()
}

/// Checks that all replicas give the same reply to the last command in `view`. Comparing states is not enough,
/// because replies can differ while the states are equal.
pub(crate) fn compare_reply(group: usize, view: &View, command: &Bytes, reply: &Bytes) {
    let Some(context) = Context::current() else { return };
    let advice = if has_earlier() {
        "the upgraded application must keep the old behavior until the new version is activated"
    } else {
        "replies must depend only on the state and the command"
    };
    let server = names::current_server();
    let Some(workload) = get(group) else { return };
    let own = || (server.clone(), reply.clone());
    let (first_server, first) = local::<Releases>()
        .borrow_mut()
        .first_replies
        .entry((group, view.digest))
        .or_insert_with(own)
        .clone();
    let is_equal = first == *reply || workload.reply_digest(&first) == workload.reply_digest(reply);
    let message = || {
        let first = workload.reply_text(&first);
        let reply = workload.reply_text(reply);
        let command = workload.command_text(command);
        let again = if server == first_server { " after a restart" } else { "" };
        format!(
            "{advice}: the reply to {command} is {first} on {first_server}, and {reply} on {server}{again}"
        )
    };
    context.report(group, ensure(is_equal, Violation::EQUAL_STATES, message));
}

/// Checks that the other release could load a snapshot of `state`. The previous release has to do so only until the new
/// version is active.
pub(super) fn check_snapshot(group: usize, view: &View, state: &dyn AnyState) {
    let Some(context) = Context::current() else { return };
    let (other, name) = match release_of(group, state.as_any().type_id()) {
        Some(Release::Earlier) => (Release::Latest, "new"),
        Some(Release::Latest) if view.upgrades == 0 => (Release::Earlier, "previous"),
        Some(Release::Latest) | None => return,
    };
    let Some(Initial::InMemory(mut loaded)) = workload_of(group, other).map(|workload| workload.state())
    else {
        return;
    };
    let Err(error) = loaded.restore(&state.encode()) else { return };
    let problem = match (other, error.downcast()) {
        (Release::Earlier, Ok(EncodingError::LostField(field))) => {
            format!(
                "it would lose the field `{}`; make a new field an `Option`, or give it `skip_serializing_if`, and \
                 leave it unset until its `VERSION` is active",
                field.trim_start_matches('.')
            )
        }
        (_, Ok(error)) => reason(&error),
        (_, Err(error)) => error.to_string(),
    };
    let message = format!("the {name} release cannot load a snapshot of the other: {problem}");
    context.report(group, Err(BrokenGuarantee::new(COMPATIBILITY, message)));
}

fn has_upgrades(plan: &Plan) -> bool {
    let is_upgrade = |action| matches!(action, &Action::Fault { fault: Fault::Install { latest: true }, .. });
    plan.actions.iter().any(|planned| is_upgrade(&planned.action))
}

/// Adds a rolling upgrade to the plan's fault phase, unless the plan already has upgrades.
pub(super) fn plan_rolling_upgrade(plan: &mut Plan) {
    if has_upgrades(plan) {
        return;
    }
    let servers = u32::try_from(plan.voters).unwrap_or(0);
    for number in 1..=servers {
        let at = plan.fault_phase * number / (servers + 2);
        let upgrade = Fault::Install { latest: true }.on(Target::Machine(number.into()), UPGRADE_TIME);
        let position = plan.actions.partition_point(|planned| planned.at <= at);
        plan.actions.insert(position, Planned::new(at, upgrade));
    }
}

/// Returns whether the servers start on the latest release. They do if any state machine's version is above 1 and the
/// plan contains no upgrades.
pub(crate) fn starts_with_latest(plan: &Plan) -> bool {
    all().iter().any(|workload| workload.version() > 1) && !has_upgrades(plan)
}
