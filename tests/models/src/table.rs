//! Interns per-node states and caches the result of each step.

use std::{
    collections::HashMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use quorate_consensus::{Envelope, NodeId};

use crate::{
    Flaw, Start,
    node::{Input, Node, View},
};

/// The number of a state of one node.
pub(crate) type NodeState = u32;

/// The number of a message. Equal messages have the same number.
pub(crate) type MessageNumber = u32;

/// An [`Input`] with the numbers of messages instead of the messages.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Step {
    /// [`Input::Timeout`].
    Timeout,
    /// [`Input::Heartbeat`].
    Heartbeat,
    /// [`Input::Propose`], with the number of the command.
    Propose(u8),
    /// [`Input::Receive`].
    Receive(MessageNumber),
    /// [`Input::Unreachable`].
    Unreachable(NodeId),
    /// [`Input::FinishWrite`].
    FinishWrite,
    /// [`Input::Crash`].
    Crash,
}

/// The result of a step.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    /// The state of the node afterwards.
    pub(crate) node: NodeState,
    /// The messages that it has sent, in ascending order.
    pub(crate) sent: Vec<MessageNumber>,
    /// Why the core has refused the step, or the message of its panic.
    pub(crate) failure: Option<String>,
}

/// The known states of single nodes.
pub(crate) struct Table {
    start: Start,
    flaw: Option<Flaw>,
    /// Whether nodes with the same key count as equal. Otherwise, only those with the same inputs do.
    merges: bool,
    states: Vec<Known>,
    by_key: HashMap<(NodeId, u128), NodeState>,
    outcomes: HashMap<(NodeState, Step), Arc<Outcome>>,
    messages: Vec<Envelope>,
    message_numbers: HashMap<String, MessageNumber>,
}

struct Known {
    id: NodeId,
    view: Arc<View>,
    /// The state before, and the step that has led here. `None` for an initial state.
    came_by: Option<(NodeState, Step)>,
}

impl Table {
    /// Creates a table without any states.
    #[must_use]
    pub(crate) fn new(start: Start, flaw: Option<Flaw>, merges: bool) -> Self {
        Self {
            start,
            flaw,
            merges,
            states: Vec::new(),
            by_key: HashMap::new(),
            outcomes: HashMap::new(),
            messages: Vec::new(),
            message_numbers: HashMap::new(),
        }
    }

    /// Returns a node in its initial state.
    pub(crate) fn first(&mut self, id: NodeId) -> NodeState {
        let node = Node::new(id, self.start, self.flaw);
        self.intern(id, node, None)
    }

    /// Returns the visible state of a node.
    #[must_use]
    pub(crate) fn view(&self, node: NodeState) -> &Arc<View> {
        &self.states[node as usize].view
    }

    /// Returns a message.
    #[must_use]
    pub(crate) fn message(&self, number: MessageNumber) -> &Envelope {
        &self.messages[number as usize]
    }

    /// Returns how many states of single nodes are known.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.states.len()
    }

    /// Returns the result of a step if it was done before.
    #[must_use]
    pub(crate) fn known_outcome(&self, node: NodeState, step: Step) -> Option<Arc<Outcome>> {
        self.outcomes.get(&(node, step)).cloned()
    }

    /// Returns the result of a step.
    pub(crate) fn outcome(&mut self, node: NodeState, step: Step) -> Arc<Outcome> {
        if let Some(known) = self.known_outcome(node, step) {
            return known;
        }
        let outcome = Arc::new(self.play(node, step));
        self.outcomes.insert((node, step), Arc::clone(&outcome));
        outcome
    }

    /// Repeats all earlier inputs of the node, and then does the step.
    fn play(&mut self, from: NodeState, step: Step) -> Outcome {
        let id = self.states[from as usize].id;
        let mut steps = vec![step];
        let mut earlier = from;
        while let Some((before, by)) = self.states[earlier as usize].came_by {
            steps.push(by);
            earlier = before;
        }
        let inputs: Vec<_> = steps.iter().rev().map(|step| self.input(*step)).collect();
        let (start, flaw) = (self.start, self.flaw);
        let played = catch_unwind(AssertUnwindSafe(|| {
            let mut node = Node::new(id, start, flaw);
            let mut sent = Ok(Vec::new());
            for input in &inputs {
                sent = node.take(input);
            }
            (node, sent)
        }));
        let failed = |failure| Outcome { node: from, sent: Vec::new(), failure: Some(failure) };
        match played {
            Ok((node, Ok(sent))) => {
                let mut sent: Vec<_> = sent.into_iter().map(|envelope| self.number(envelope)).collect();
                sent.sort_unstable();
                Outcome { node: self.intern(id, node, Some((from, step))), sent, failure: None }
            }
            Ok((_, Err(rejected))) => failed(rejected),
            Err(_) => failed("it panics".to_owned()),
        }
    }

    fn input(&self, step: Step) -> Input {
        match step {
            Step::Timeout => Input::Timeout,
            Step::Heartbeat => Input::Heartbeat,
            Step::Propose(number) => Input::Propose(format!("c{number}").into()),
            Step::Receive(number) => Input::Receive(self.message(number).clone()),
            Step::Unreachable(to) => Input::Unreachable(to),
            Step::FinishWrite => Input::FinishWrite,
            Step::Crash => Input::Crash,
        }
    }

    fn intern(&mut self, id: NodeId, node: Node, came_by: Option<(NodeState, Step)>) -> NodeState {
        let next = NodeState::try_from(self.states.len()).expect("fewer states than there is memory for");
        let view = node.view();
        if self.merges {
            let known = *self.by_key.entry((id, digest(&node.into_key()))).or_insert(next);
            if known != next {
                return known;
            }
        }
        self.states.push(Known { id, view: Arc::new(view), came_by });
        next
    }

    fn number(&mut self, envelope: Envelope) -> MessageNumber {
        let next =
            MessageNumber::try_from(self.messages.len()).expect("fewer messages than there is memory for");
        let number = *self.message_numbers.entry(format!("{envelope:?}")).or_insert(next);
        if number == next {
            self.messages.push(envelope);
        }
        number
    }
}

/// Returns a hash of 128 bits. With some millions of keys, a collision is practically impossible.
fn digest(key: &str) -> u128 {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    u128::from(hasher.hash_one((0, key))) << 64 | u128::from(hasher.hash_one((1, key)))
}
