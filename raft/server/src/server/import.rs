//! Creates a cluster's first data directory from the application's existing data.
//!
//! The directory is built like that of a [restored cluster](RestoredCluster): each group starts with a snapshot
//! at index 1, which other servers receive like any other snapshot.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
};

use super::group_builder::check_name;
use crate::{
    consensus::EntryId,
    data_dir::{RecoveryError, RestoredCluster, initial_snapshot},
    env::{self, file_system},
    error::ServerError,
    group::{GroupId, MAIN_NAME},
    metadata::{ClusterMetadata, GroupChange, MetadataCommand, ServerId},
    sessions::SystemState,
    state::{DatabaseError, State, StateDir, StateDirs, UserState},
};

const FIRST_SERVER: ServerId = ServerId(1);
const FIRST_ENTRY: EntryId = EntryId::new(1, 1);

/// Creates a new cluster from existing data of any size.
///
/// An import is a one-off step on one machine, not a part of startup. It creates the data directory of the
/// cluster's first server. Start all servers with [`join`](crate::ServerBuilder::join), and the others with empty
/// directories: they get the data from the first one.
///
/// ```no_run
/// # use quorate::{Import, Replicated, Server};
/// # fn example<Db: Replicated + Default>(legacy: Db, address: &str) -> Result<(), Box<dyn std::error::Error>> {
/// // Once, on one machine.
/// Import::new("data").create(legacy)?;
///
/// // At every start, on every machine.
/// let builder = Server::builder("data").listen(address).secret_file("cluster.secret")?;
/// let server = builder.join("10.0.0.1:7000").join("10.0.0.2:7000").start(Db::default())?;
/// # Ok(())
/// # }
/// ```
///
/// To import an on-disk state machine, pass an [`OnDisk`](crate::state::OnDisk) whose function copies the data
/// into the empty directory that it is given, and opens the copy. Use that function only for the import.
///
/// If the state machine has several [versions](crate::Replicated::VERSION), say which one the data has with
/// [`version`](Self::version).
#[must_use = "call `create` to run the import"]
pub struct Import {
    directory: PathBuf,
    /// The named groups.
    groups: Vec<ImportedGroup>,
    /// The version of each group's data, by group name.
    versions: BTreeMap<String, u32>,
}

struct ImportedGroup {
    name: String,
    /// The latest version of the group's state machine.
    latest_version: u32,
    open: Box<OpenState>,
}

type OpenState = dyn FnOnce(StateDir) -> Result<Box<dyn UserState>, DatabaseError> + Send;

impl Import {
    /// Prepares an import into the data directory `directory`, which must be empty or not exist.
    pub fn new(directory: impl AsRef<Path>) -> Self {
        Self {
            directory: env::fs::absolute(directory.as_ref()),
            groups: Vec::new(),
            versions: BTreeMap::new(),
        }
    }

    /// Adds a [named group](crate::Server::group) that starts with `state`.
    pub fn group<R: State>(mut self, name: impl Into<String>, state: R) -> Self {
        self.groups.push(ImportedGroup::new(name.into(), state));
        self
    }

    /// Sets the state machine [version](crate::Replicated::VERSION) that the data of `group` has. The main group's
    /// name is [`MAIN_GROUP`](crate::admin::MAIN_GROUP). The cluster calls
    /// [`begin_version`](crate::Replicated::begin_version) only for later versions.
    ///
    /// Required if the state machine's `VERSION` is above 1, because a wrong guess would either skip a migration or
    /// run it twice.
    pub fn version(mut self, group: impl Into<String>, version: u32) -> Self {
        self.versions.insert(group.into(), version);
        self
    }

    /// Creates the data directory, with `state` as the state of the main group.
    ///
    /// No server can start in the directory until the import is complete. A failed or interrupted import is safe to
    /// retry. An on-disk state machine temporarily needs disk space for two copies of its data.
    ///
    /// # Errors
    /// [`RecoveryError::NotEmpty`] if the directory contains anything but an unfinished import, and
    /// [`RecoveryError::ImportFailed`] if a state cannot be opened or encoded, or if its
    /// [version](Self::version) is missing or not supported.
    pub fn create<R: State>(self, state: R) -> Result<(), RecoveryError> {
        self.create_with(ImportedGroup::new(MAIN_NAME.to_owned(), state))
    }

    fn create_with(self, main: ImportedGroup) -> Result<(), RecoveryError> {
        self.check_names()?;
        let groups: Vec<_> = [main].into_iter().chain(self.groups).collect();
        let versions = versions_of(&groups, self.versions)?;
        let mut cluster = RestoredCluster::begin(&self.directory, FIRST_SERVER)?;
        let mut metadata = ClusterMetadata::new(&cluster.initial_members());
        for group in &groups[1..] {
            metadata.apply(MetadataCommand::Groups(GroupChange::Create {
                name: group.name.clone(),
                servers: Vec::new(),
                clock_ms: env::unix_millis(),
                state_type: String::new(),
                initial_state: None,
            }));
        }
        let write_metadata = initial_snapshot(SystemState::new(0, 1), Some(&metadata));
        cluster.add_group(GroupId::METADATA, FIRST_ENTRY, write_metadata)?;

        let states = StateDirs::new(file_system(), self.directory.join("states"));
        // The table lists the main group first, and the others in the order of their creation.
        for ((group, version), (id, placement)) in
            groups.into_iter().zip(versions).zip(metadata.groups.groups())
        {
            let name = group.name.clone();
            let system = SystemState { migrated: version, ..SystemState::new(placement.epoch, version) };
            group
                .add_to(&mut cluster, id, system, &states)
                .map_err(|cause| RecoveryError::ImportFailed { group: name, reason: cause.to_string() })?;
        }
        cluster.finish_import()
    }

    fn check_names(&self) -> Result<(), ServerError> {
        let mut names = BTreeSet::new();
        for ImportedGroup { name, .. } in &self.groups {
            check_name(name)?;
            if !names.insert(name) {
                let reason = format!("the import has two groups named {name}");
                return Err(ServerError::InvalidSetting { setting: "group", reason });
            }
        }
        Ok(())
    }
}

/// Returns the version of each group's data. `given` holds the versions that the application has set.
fn versions_of(
    groups: &[ImportedGroup],
    mut given: BTreeMap<String, u32>,
) -> Result<Vec<u32>, RecoveryError> {
    let mut versions = Vec::new();
    for ImportedGroup { name, latest_version, .. } in groups {
        match given.remove(name) {
            Some(version) if (1..=*latest_version).contains(&version) => versions.push(version),
            None if *latest_version == 1 => versions.push(1),
            Some(_) | None => {
                let reason = format!(
                    "its state machine has the versions 1 to {latest_version}; pass the one that the data has \
                     to `Import::version`"
                );
                return Err(RecoveryError::ImportFailed { group: name.clone(), reason });
            }
        }
    }
    if let Some((group, _)) = given.pop_first() {
        let reason = "it has a version, but no state; add it with `Import::group`".to_owned();
        return Err(RecoveryError::ImportFailed { group, reason });
    }
    Ok(versions)
}

impl ImportedGroup {
    fn new<R: State>(name: String, state: R) -> Self {
        Self { name, latest_version: R::VERSION, open: Box::new(move |dir| state.open_in(dir)) }
    }

    /// Writes the state as the first snapshot of the group `id`.
    fn add_to(
        self,
        cluster: &mut RestoredCluster,
        id: GroupId,
        system: SystemState,
        states: &StateDirs,
    ) -> Result<(), DatabaseError> {
        let mut state = (self.open)(states.dir(id, FIRST_SERVER.node_id()))?;
        if let Some(database) = state.database() {
            database.sync()?;
        }
        let write_header = initial_snapshot(system, None);
        let write_state = state.snapshot();
        cluster.add_group(id, FIRST_ENTRY, move |output| {
            write_header(output)?;
            write_state(output)
        })?;
        // The server restores an on-disk state machine from the snapshot, as the other servers will.
        drop(state);
        Ok(states.remove(id, None)?)
    }
}

impl fmt::Debug for Import {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Import").field("directory", &self.directory).finish_non_exhaustive()
    }
}
