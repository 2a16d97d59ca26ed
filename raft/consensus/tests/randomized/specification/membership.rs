//! Computes the configuration that results from a membership change (§6).

use std::collections::BTreeSet;

use quorate_consensus::{
    ChangeStep, ConfChange, JointConfig, MajorityConfig, Membership, NodeId, Transition,
};

/// Returns all voters, in the order of their ids.
pub(super) fn voters(config: &Membership) -> BTreeSet<NodeId> {
    let JointConfig { incoming, outgoing } = &config.voters;
    incoming.nodes().iter().chain(outgoing.nodes()).copied().collect()
}

/// Returns the configuration after a committed change. An invalid change has no effect.
pub(super) fn changed(config: &Membership, change: &ConfChange) -> Membership {
    // Amendment 13.
    let config = change.base.as_deref().unwrap_or(config);
    let is_joint = !config.voters.outgoing.nodes().is_empty();
    let leaves_joint = change.steps.is_empty() && change.transition == Transition::Auto;
    if leaves_joint != is_joint {
        return config.clone();
    }
    let before = set(config.voters.incoming.nodes());
    if leaves_joint {
        // These nodes become learners only now, because they were still needed as old voters.
        let learners = set(&config.learners).into_iter().chain(set(&config.learners_next));
        return configuration(&before, &BTreeSet::new(), &learners.collect(), &BTreeSet::new(), false);
    }
    let enters_joint = change.steps.len() > 1 || change.transition != Transition::Auto;
    let outgoing = if enters_joint { before.clone() } else { BTreeSet::new() };
    let (mut incoming, mut learners, mut next) = (before, set(&config.learners), BTreeSet::new());
    for step in &change.steps {
        let (ChangeStep::AddVoter(node) | ChangeStep::AddLearner(node) | ChangeStep::Remove(node)) = step;
        for nodes in [&mut incoming, &mut learners, &mut next] {
            nodes.remove(node);
        }
        match step {
            ChangeStep::AddVoter(_) => incoming.insert(*node),
            ChangeStep::AddLearner(_) if outgoing.contains(node) => next.insert(*node),
            ChangeStep::AddLearner(_) => learners.insert(*node),
            ChangeStep::Remove(_) => false,
        };
    }
    if incoming.is_empty() {
        return config.clone();
    }
    let auto_leave = enters_joint && change.transition != Transition::Explicit;
    configuration(&incoming, &outgoing, &learners, &next, auto_leave)
}

fn set(nodes: &[NodeId]) -> BTreeSet<NodeId> {
    nodes.iter().copied().collect()
}

fn configuration(
    incoming: &BTreeSet<NodeId>,
    outgoing: &BTreeSet<NodeId>,
    learners: &BTreeSet<NodeId>,
    learners_next: &BTreeSet<NodeId>,
    auto_leave: bool,
) -> Membership {
    let list = |nodes: &BTreeSet<NodeId>| nodes.iter().copied().collect::<Vec<_>>();
    Membership {
        voters: JointConfig {
            incoming: MajorityConfig::new(list(incoming)),
            outgoing: MajorityConfig::new(list(outgoing)),
        },
        learners: list(learners),
        learners_next: list(learners_next),
        auto_leave,
    }
}
