//! Tests clients of the previous and the new release during a rolling upgrade.

use std::marker::PhantomData;

use serde::de::DeserializeOwned;

use super::*;

/// The answer type of a `Meter` query. Each implementation represents a different release.
trait Reading: Clone + PartialEq + Send + Sync + Serialize + DeserializeOwned + 'static {
    const VERSION: u32 = 2;
    type Query: Default + Send + Sync + Serialize + DeserializeOwned + 'static;

    fn new(sum: u64, is_upgraded: bool) -> Self;
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "")]
struct Meter<R> {
    sum: u64,
    is_upgraded: bool,
    reading: PhantomData<fn() -> R>,
}

impl<R: Reading> Replicated for Meter<R> {
    type Command = u64;
    type Reply = ();
    type Query = R::Query;
    type Answer = R;
    const VERSION: u32 = R::VERSION;

    fn apply(&mut self, more: u64) {
        self.sum += more;
    }

    fn begin_version(&mut self, _version: u32) {
        self.is_upgraded = true;
    }

    fn query(&self, _query: R::Query) -> R {
        R::new(self.sum, self.is_upgraded)
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Old {
    Sum { sum: u64 },
}

impl Reading for Old {
    const VERSION: u32 = 1;
    type Query = ();

    fn new(sum: u64, _is_upgraded: bool) -> Self {
        Self::Sum { sum }
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum WithDefaultField {
    Sum {
        sum: u64,
        #[serde(default)]
        is_upgraded: bool,
    },
}

impl Reading for WithDefaultField {
    type Query = ();

    fn new(sum: u64, is_upgraded: bool) -> Self {
        Self::Sum { sum, is_upgraded }
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum WithRequiredField {
    Sum { sum: u64, is_upgraded: bool },
}

impl Reading for WithRequiredField {
    type Query = ();

    fn new(sum: u64, is_upgraded: bool) -> Self {
        Self::Sum { sum, is_upgraded }
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum WithVariant {
    Sum { sum: u64 },
    Total(u64),
}

impl Reading for WithVariant {
    type Query = ();

    fn new(sum: u64, is_upgraded: bool) -> Self {
        if is_upgraded { Self::Total(sum) } else { Self::Sum { sum } }
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum WithOtherQuery {
    Sum { sum: u64 },
}

impl Reading for WithOtherQuery {
    type Query = u64;

    fn new(sum: u64, _is_upgraded: bool) -> Self {
        Self::Sum { sum }
    }
}

struct Watching<R>(PhantomData<R>);

impl<R: Reading> TypedWorkload for Watching<R> {
    type State = Meter<R>;

    fn state(&self) -> Meter<R> {
        Meter { sum: 0, is_upgraded: false, reading: PhantomData }
    }

    fn run_client(&self, client: &SimulatedClient<Meter<R>>, random: &mut Random) -> TaskResult {
        client.call(random.below(2))?;
        let seen = client.query(R::Query::default())?;
        let answer = client.with_timeout(Duration::from_millis(50)).watch(R::Query::default(), &seen)?;
        assert!(answer != seen, "the watch returned an unchanged answer");
        Ok(())
    }
}

/// Simulates an upgrade from [`Old`] to `R`. Returns the violation as text, or an empty string if none
/// occurs.
fn upgrade_to<R: Reading>() -> String {
    let plan = short(Simulation::new(1).nodes(3).faults(Faults::none()), 8).to_plan();
    let workload = typed(Watching::<R>(PhantomData)).upgraded_from(typed(Watching::<Old>(PhantomData)));
    run(plan, workload, false).violation.map(|violation| violation.to_string()).unwrap_or_default()
}

#[test]
fn watches_of_both_releases_ignore_a_new_field() {
    assert_eq!(upgrade_to::<WithDefaultField>(), "");
}

#[test]
fn new_variant_for_an_old_client_is_detected() {
    let found = upgrade_to::<WithVariant>();
    let expected =
        "the previous release cannot decode the answer to the query null (unknown variant, expected";
    assert!(found.contains(expected), "{found}");
}

#[test]
fn required_field_from_an_old_server_is_detected() {
    let found = upgrade_to::<WithRequiredField>();
    let expected =
        "a client of the new release cannot decode the answer to the query null (missing field `is_upgraded`";
    assert!(found.contains(expected), "{found}");
}

#[test]
fn removed_query_is_detected() {
    let found = upgrade_to::<WithOtherQuery>();
    assert!(
        found.contains("the new release cannot decode the query null from a client of the previous"),
        "{found}"
    );
}

/// Declares a release whose command has a tag, and a field with these attributes. Its clients leave that field empty,
/// or only query if `calls` is false.
macro_rules! tagged_release {
    ($name:ident, $command:ident, calls: $calls:literal, $(#[$attribute:meta])* $field:ident) => {
        #[derive(Clone, Serialize, Deserialize)]
        struct $name;

        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum $command {
            Label {
                $(#[$attribute])*
                $field: Vec<String>,
            },
        }

        impl Replicated for $name {
            type Command = $command;
            type Reply = ();
            type Query = ();
            type Answer = ();

            fn apply(&mut self, _label: $command) {}

            fn query(&self, (): ()) {}
        }

        impl TypedWorkload for $name {
            type State = Self;

            fn state(&self) -> Self {
                Self
            }

            fn run_client(&self, client: &SimulatedClient<Self>, _random: &mut Random) -> TaskResult {
                if $calls { Ok(client.call($command::Label { $field: Vec::new() })?) } else { Ok(client.query(())?) }
            }
        }
    };
}

tagged_release!(
    Original,
    OriginalCommand,
    calls: true,
    #[serde(default)]
    tags
);
tagged_release!(
    Omitting,
    OmittingCommand,
    calls: true,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tags
);
tagged_release!(
    Aliased,
    AliasedCommand,
    calls: true,
    #[serde(alias = "tags")]
    names
);
tagged_release!(
    AliasedWithoutCalls,
    AliasedWithoutCallsCommand,
    calls: false,
    #[serde(alias = "tags")]
    names
);

#[test]
fn new_alias_or_omission_in_a_tagged_command_is_detected() {
    let upgrade = |workload| {
        let plan = short(Simulation::new(1).nodes(3).faults(Faults::none()), 8).to_plan();
        run(plan, workload, false).violation.map(|violation| violation.to_string()).unwrap_or_default()
    };
    assert_eq!(upgrade(typed(Original).upgraded_from(typed(Original))), "");
    // A renamed field breaks both directions, and the first client to call determines which one is reported.
    let found = upgrade(typed(Aliased).upgraded_from(typed(Original)));
    assert!(found.contains("compatibility of programs is violated"), "{found}");
    for workload in [typed(Omitting), typed(AliasedWithoutCalls)] {
        let found = upgrade(workload.upgraded_from(typed(Original)));
        assert!(found.contains("do not add `alias` or `skip_serializing_if`"), "{found}");
    }
}

/// Declares a release with this version, whose state has a field for the sum, and perhaps other fields and constants.
macro_rules! summing_release {
    ($name:ident, $version:literal, $sum:ident $(, $(#[$attribute:meta])? $other:ident: $type:ty = $value:expr)? $(; $removed:literal)?) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        #[serde(default)]
        struct $name {
            $sum: u64,
            $($(#[$attribute])? $other: $type,)?
        }

        impl Replicated for $name {
            type Command = u64;
            type Reply = ();
            type Query = ();
            type Answer = ();
            const VERSION: u32 = $version;
            const REMOVED_FIELDS: &[&str] = &[$($removed)?];

            fn apply(&mut self, more: u64) {
                self.$sum += more;
                $(self.$other = $value;)?
            }

            fn query(&self, (): ()) {}

            fn digest(&self) -> Option<quorate::state::Digest> {
                None
            }
        }

        impl TypedWorkload for $name {
            type State = Self;

            fn state(&self) -> Self {
                Self::default()
            }

            fn run_client(&self, client: &SimulatedClient<Self>, _random: &mut Random) -> TaskResult {
                Ok(client.call(1)?)
            }
        }
    };
}

summing_release!(Summing, 1, sum);
summing_release!(Flagged, 1, sum, flag: u64 = 1);
summing_release!(Unflagged, 2, sum; "flag");
summing_release!(Renamed, 2, total);
summing_release!(WithEarlyField, 2, sum, flag: u64 = 1);
summing_release!(WithEmptyField, 2, sum, flag: u64 = 0);
summing_release!(WithMode, 2, sum, mode: Mode = Mode::Normal);
summing_release!(WithOptionalMode, 2, sum, mode: Option<Mode> = None);
summing_release!(WithOmittedMode, 2, sum, #[serde(skip_serializing_if = "Mode::is_normal")] mode: Mode = Mode::Normal);

#[derive(Clone, Default, Serialize, Deserialize)]
enum Mode {
    #[default]
    Normal,
}

impl Mode {
    const fn is_normal(&self) -> bool {
        matches!(self, Self::Normal)
    }
}

/// Like [`upgrade_to`], for two workloads that are their own states.
fn upgrade<O, N>() -> String
where
    O: TypedWorkload<State: Replicated> + Default,
    N: TypedWorkload<State: Replicated> + Default,
{
    let plan = short(Simulation::new(1).nodes(3).faults(Faults::none()), 8).to_plan();
    let workload = typed(N::default()).upgraded_from(typed(O::default()));
    run(plan, workload, false).violation.map(|violation| violation.to_string()).unwrap_or_default()
}

#[test]
fn state_field_that_a_release_would_lose_is_detected() {
    let found = upgrade::<Summing, Renamed>();
    assert!(found.contains("add \".sum\" to `Replicated::REMOVED_FIELDS`"), "{found}");
    let found = upgrade::<Summing, WithEarlyField>();
    assert!(found.contains("leave it unset until its `VERSION` is active"), "{found}");
    assert_eq!(upgrade::<Summing, WithEmptyField>(), "");
}

#[test]
fn new_state_field_with_a_default_must_be_optional_or_omitted() {
    let found = upgrade::<Summing, WithMode>();
    assert!(
        found.contains("`mode`; make a new field an `Option`, or give it `skip_serializing_if`"),
        "{found}"
    );
    assert_eq!(upgrade::<Summing, WithOptionalMode>(), "");
    assert_eq!(upgrade::<Summing, WithOmittedMode>(), "");
}

#[test]
fn removed_field_that_is_listed_passes() {
    assert_eq!(upgrade::<Flagged, Unflagged>(), "");
}
