//! Parses the arguments of commands.

use goldenscript::ArgumentConsumer;
use harness::IoMode;
use quorate_consensus::{
    ChangeStep, ConfChange, EntryId, Envelope, JointConfig, MajorityConfig, Membership, NodeId,
    SnapshotStatus, Transition,
};

use crate::Result;

/// The arguments of a command that were not used yet. Those with a key are options.
pub(crate) struct Arguments<'a>(pub(crate) ArgumentConsumer<'a>);

impl Arguments<'_> {
    /// Takes the next argument without a key.
    pub(crate) fn next<T: Parse>(&mut self) -> Result<Option<T>> {
        self.0.next_pos().map(T::parse).transpose()
    }

    pub(crate) fn require<T: Parse>(&mut self, what: &str) -> Result<T> {
        Ok(self.next()?.ok_or_else(|| format!("{what} is missing"))?)
    }

    /// Takes all arguments without a key.
    pub(crate) fn rest<T: Parse>(&mut self) -> Result<Vec<T>> {
        std::iter::from_fn(|| self.0.next_pos()).map(T::parse).collect()
    }

    pub(crate) fn option<T: Parse>(&mut self, key: &str) -> Result<Option<T>> {
        self.0.take_key(key).map(T::parse).transpose()
    }

    /// Takes a list of nodes, or the word `all`.
    pub(crate) fn nodes(&mut self, all: Vec<u64>) -> Result<Vec<u64>> {
        let word: String = self.require("the node")?;
        if word == "all" { Ok(all) } else { Vec::parse(&word) }
    }

    /// Takes `[to…] [from=…] [type=…] [count=…]`. Without any of them, the filter selects all messages.
    pub(crate) fn message_filter(&mut self) -> Result<impl FnMut(&Envelope) -> bool + use<>> {
        let (to, from) = (self.rest::<NodeId>()?, self.option::<NodeId>("from")?);
        let kind = self.option::<String>("type")?;
        let mut turns = 0..self.option("count")?.unwrap_or(usize::MAX);
        Ok(move |envelope: &Envelope| {
            (to.is_empty() || to.contains(&envelope.to))
                && from.is_none_or(|from| from == envelope.from)
                && kind
                    .as_deref()
                    .is_none_or(|kind| envelope.message.to_string().split(' ').next() == Some(kind))
                && turns.next().is_some()
        })
    }

    /// Takes `voters="1 2 3" outgoing=… learners=…`. `nodes=3` stands for the voters 1 to 3.
    pub(crate) fn membership(&mut self) -> Result<Membership> {
        let numbered = (1..=self.option("nodes")?.unwrap_or(0)).map(NodeId).collect();
        let incoming = self.option("voters")?.unwrap_or(numbered);
        let (voters, learners) = (self.voters(incoming)?, self.option("learners")?.unwrap_or_default());
        Ok(Membership { voters, learners, ..Membership::default() })
    }

    /// Takes `outgoing=…`, and joins these voters with the incoming ones.
    pub(crate) fn voters(&mut self, incoming: Vec<NodeId>) -> Result<JointConfig> {
        let outgoing: Vec<_> = self.option("outgoing")?.unwrap_or_default();
        Ok(JointConfig { incoming: MajorityConfig::new(incoming), outgoing: MajorityConfig::new(outgoing) })
    }

    /// Takes `leave`, or the steps of a change in their order: `add-voter=4 remove=1 transition=explicit`.
    pub(crate) fn change(&mut self) -> Result<ConfChange> {
        let transition = self.option("transition")?.unwrap_or(Transition::Auto);
        if self.next::<String>()?.as_deref() == Some("leave") {
            return Ok(ConfChange::leave_joint());
        }
        let mut steps = Vec::new();
        while let Some((key, nodes)) = self.0.next_key() {
            let step = match key {
                "add-voter" => ChangeStep::AddVoter,
                "add-learner" => ChangeStep::AddLearner,
                "remove" => ChangeStep::Remove,
                other => return Err(format!("{other:?} is not a step of a change").into()),
            };
            steps.extend(Vec::parse(nodes)?.into_iter().map(step));
        }
        Ok(ConfChange::of(steps, transition))
    }
}

/// A value that can be an argument.
pub(crate) trait Parse: Sized {
    fn parse(text: &str) -> Result<Self>;
}

macro_rules! parse_from_str {
    ($($kind:ty),+) => {$(
        impl Parse for $kind {
            fn parse(text: &str) -> Result<Self> {
                Ok(text.parse().map_err(|error| format!("{text:?}: {error}"))?)
            }
        }
    )+};
}

parse_from_str!(u64, u32, i64, usize, String);

macro_rules! parse_words {
    ($kind:ty: $($word:literal => $value:expr),+) => {
        impl Parse for $kind {
            fn parse(text: &str) -> Result<Self> {
                match text {
                    $($word => Ok($value),)+
                    _ => Err(format!("{text:?} is not one of {:?}", [$($word),+]).into()),
                }
            }
        }
    };
}

parse_words!(bool: "on" => true, "off" => false);
parse_words!(IoMode: "on" => Self::OnRequest, "off" => Self::AtOnce);
parse_words!(Transition: "auto" => Self::Auto, "implicit" => Self::Implicit, "explicit" => Self::Explicit);
parse_words!(SnapshotStatus: "arriving" => Self::InProgress, "arrived" => Self::Finish, "lost" => Self::Failure);

impl Parse for NodeId {
    fn parse(text: &str) -> Result<Self> {
        u64::parse(text).map(Self)
    }
}

impl Parse for EntryId {
    fn parse(text: &str) -> Result<Self> {
        let (index, term) = text.split_once('@').ok_or("an entry is written index@term")?;
        Ok(Self::new(u64::parse(term)?, u64::parse(index)?))
    }
}

/// A list is written with spaces: `"1@1 2@1"`.
impl<T: Parse> Parse for Vec<T> {
    fn parse(text: &str) -> Result<Self> {
        text.split_whitespace().map(T::parse).collect()
    }
}
