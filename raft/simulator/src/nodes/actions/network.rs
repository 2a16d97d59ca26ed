//! Faults of the network: partitions, cut links, and bad connections.

use std::time::Duration;

use super::{Done, END, Fault};
use crate::{
    counts::Count,
    nodes::NodeCluster,
    plan::{Action, Direction, NetworkConditions, Target},
    trace::What,
    workload::Workload,
};
use quorate::NodeId;

/// Directed links: each leads from one node to another.
pub(super) type Links = Vec<(NodeId, NodeId)>;

impl<W: Workload> NodeCluster<W> {
    pub(super) fn isolate(
        &mut self,
        number: usize,
        target: Target,
        direction: Direction,
        lasts: Duration,
    ) -> Done {
        let id = self.group.nodes[self.find(number, target)?].id;
        let links = self.links_of(id, direction);
        let is_whole = direction == Direction::Both;
        self.counts.count(if is_whole { Count::FaultIsolation } else { Count::FaultOneWay });
        self.cut_links(number, links, lasts);
        Ok(())
    }

    /// Separates the nodes in `side` from the others. Nodes that are created during the partition can reach both sides.
    pub(super) fn partition(&mut self, number: usize, side: &[NodeId], lasts: Duration) -> Done {
        let (one, other): (Vec<_>, Vec<_>) =
            self.group.nodes.iter().map(|node| node.id).partition(|id| side.contains(id));
        if one.is_empty() || other.is_empty() {
            return Err("all nodes are in one part");
        }
        let links = one.iter().flat_map(|a| other.iter().flat_map(|b| [(*a, *b), (*b, *a)])).collect();
        self.counts.count(Count::FaultPartition);
        self.cut_links(number, links, lasts);
        Ok(())
    }

    pub(super) fn cut_link(&mut self, number: usize, from: NodeId, to: NodeId, lasts: Duration) -> Done {
        self.counts.count(Count::FaultOneWay);
        self.cut_links(number, vec![(from, to)], lasts);
        Ok(())
    }

    pub(super) fn begin_swizzle(&mut self, number: usize) -> Done {
        self.counts.count(Count::FaultSwizzle);
        self.actions.faults.insert(number, Fault::Swizzle(Vec::new()));
        self.step_swizzle(number, 1);
        Ok(())
    }

    /// Cuts off one more node, or reconnects one. Steps are counted from 1.
    pub(super) fn step_swizzle(&mut self, number: usize, step: usize) {
        let Action::Swizzle { go, back, step: every } = self.plan.actions[number].action.clone() else {
            return;
        };
        let Some(Fault::Swizzle(mut away)) = self.actions.faults.remove(&number) else { return };
        if let Some(id) = go.get(step - 1) {
            let links = self.links_of(*id, Direction::Both);
            self.cut_all(&links);
            away.push((*id, links));
            self.record(Some(*id), What::Action(format!("#{number} is cut off")));
        } else if let Some(id) = back.get(step - 1 - go.len())
            && let Some(place) = away.iter().position(|(gone, _)| gone == id)
        {
            let (id, links) = away.remove(place);
            self.heal(&links);
            self.record(Some(id), What::Action(format!("#{number} is back")));
        }
        self.actions.faults.insert(number, Fault::Swizzle(away));
        let next = if step < go.len() + back.len() { step + 1 } else { END };
        self.plan_step(number, next, every);
    }

    pub(super) fn degrade_network(
        &mut self,
        number: usize,
        conditions: NetworkConditions,
        lasts: Duration,
    ) -> Done {
        self.network.degrade_network(number, conditions);
        self.counts.count(Count::FaultDegradedNetwork);
        self.begin_fault(number, Fault::DegradeNetwork, lasts);
        Ok(())
    }

    fn cut_links(&mut self, number: usize, links: Links, lasts: Duration) {
        self.cut_all(&links);
        self.begin_fault(number, Fault::Cut(links), lasts);
    }

    fn cut_all(&mut self, links: &Links) {
        links.iter().for_each(|(from, to)| self.network.cut(*from, *to));
    }

    pub(super) fn heal(&mut self, links: &Links) {
        links.iter().for_each(|(from, to)| self.network.heal(*from, *to));
    }

    /// Returns the links between a node and all others that exist now.
    fn links_of(&self, id: NodeId, direction: Direction) -> Links {
        let (hears, is_heard) = match direction {
            Direction::Both => (true, true),
            Direction::Inbound => (true, false),
            Direction::Outbound => (false, true),
        };
        let others = self.group.nodes.iter().map(|node| node.id).filter(|other| *other != id);
        let links = others.flat_map(|other| {
            let inbound = hears.then_some((other, id));
            let outbound = is_heard.then_some((id, other));
            inbound.into_iter().chain(outbound)
        });
        links.collect()
    }
}
