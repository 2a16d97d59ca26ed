//! What is on its way between nodes. Nothing arrives by itself: a script delivers it, or loses it.

use quorate_consensus::{Envelope, NodeId};

use crate::{
    arguments::{Arguments, Refusal},
    output::Journal,
};

/// The network of the harness, and a line in the journal for each message that is sent or lost.
#[derive(Default)]
pub(crate) struct Network {
    links: harness::Network,
    /// The groups of a partition. All nodes that are in none of them form another group.
    groups: Vec<Vec<NodeId>>,
    journal: Journal,
}

/// Which messages a command is about.
pub(crate) struct Selection {
    to: Vec<NodeId>,
    from: Option<NodeId>,
    kind: Option<String>,
    count: usize,
}

impl Selection {
    /// `[to…] [from=…] [type=…] [count=…]`; without anything, all.
    pub(crate) fn of(arguments: &mut Arguments<'_>) -> Result<Self, Refusal> {
        Ok(Self {
            from: arguments.option("from")?,
            kind: arguments.option("type")?,
            count: arguments.option("count")?.unwrap_or(usize::MAX),
            to: arguments.rest()?,
        })
    }

    fn selects(&self, envelope: &Envelope) -> bool {
        let is_kind = |kind: &String| envelope.message.to_string().split(' ').next() == Some(kind);
        (self.to.is_empty() || self.to.contains(&envelope.to))
            && self.from.is_none_or(|from| from == envelope.from)
            && self.kind.as_ref().is_none_or(is_kind)
    }
}

impl Network {
    pub(crate) fn new(journal: Journal) -> Self {
        Self { journal, ..Self::default() }
    }

    pub(crate) fn send(&mut self, messages: Vec<Envelope>) {
        for envelope in messages {
            if is_cut(&self.groups, &envelope) {
                self.lose(&envelope);
            } else {
                self.journal.write(envelope.to_string());
                self.links.send([envelope]);
            }
        }
    }

    /// `n1@3 ↛ n2 …`: sent, and never to arrive.
    pub(crate) fn lose(&self, envelope: &Envelope) {
        self.journal.write(envelope.to_string().replacen('→', "↛", 1));
    }

    /// Nothing passes between the groups any more; what was on its way between them is lost.
    pub(crate) fn partition(&mut self, groups: Vec<Vec<NodeId>>) {
        self.links.take(|envelope| is_cut(&groups, envelope)).iter().for_each(|lost| self.lose(lost));
        self.groups = groups;
    }

    /// Removes the selected messages from the network.
    pub(crate) fn take(&mut self, selection: &Selection) -> Vec<Envelope> {
        let mut turns = 0..selection.count;
        self.links.take(|envelope| selection.selects(envelope) && turns.next().is_some())
    }

    /// The first message between these nodes.
    pub(crate) fn take_first_among(&mut self, nodes: &[NodeId]) -> Option<Envelope> {
        let is_among = |envelope: &Envelope| nodes.contains(&envelope.from) && nodes.contains(&envelope.to);
        let position = self.links.in_flight.iter().position(is_among)?;
        self.links.in_flight.remove(position)
    }

    /// The network doubles what is selected: the copies come last.
    pub(crate) fn duplicate(&mut self, selection: &Selection) {
        let originals = self.links.in_flight.iter().filter(|envelope| selection.selects(envelope));
        let copies: Vec<_> = originals.take(selection.count).cloned().collect();
        self.links.send(copies);
    }

    /// Writes the messages on the network into the journal.
    pub(crate) fn show(&self) {
        self.links.in_flight.iter().for_each(|envelope| self.journal.write(envelope.to_string()));
    }
}

fn is_cut(groups: &[Vec<NodeId>], envelope: &Envelope) -> bool {
    let group = |node| groups.iter().position(|group| group.contains(&node));
    group(envelope.from) != group(envelope.to)
}
