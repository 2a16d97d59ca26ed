//! Runs etcd servers.

use std::{
    env,
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use tokio::{runtime::Runtime, time::timeout};

use super::{
    client::Client,
    cluster::{Leader, SERVERS, Store},
    etcd_api,
    failure::LoadError,
    network::{Endpoint, endpoints},
};
use crate::{Failure, Omitted};

/// The timeout for a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Three etcd processes. Their storage quota is raised, because nothing compacts old key versions.
pub(super) struct Etcd {
    program: PathBuf,
    directory: PathBuf,
    /// The addresses at which the servers reach each other.
    peers: Vec<Endpoint>,
    /// The addresses at which clients reach them.
    clients: Vec<Endpoint>,
}

impl Etcd {
    pub(super) fn new(program: &Path, directory: &Path, round_trip: Duration) -> io::Result<Self> {
        let mut peers = endpoints(2 * SERVERS, round_trip)?;
        let clients = peers.split_off(SERVERS);
        Ok(Self { program: program.to_owned(), directory: directory.to_owned(), peers, clients })
    }
}

impl Store for Etcd {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn command_line(&self, server: usize) -> Vec<OsString> {
        let peer = &self.peers[server];
        let client = &self.clients[server];
        let members: Vec<_> =
            (0..SERVERS).map(|other| format!("n{other}=http://{}", self.peers[other].advertise)).collect();
        let flags = [
            format!("--name=n{server}"),
            format!("--data-dir={}", self.directory.join(format!("n{server}")).display()),
            format!("--listen-client-urls=http://{}", client.listen),
            format!("--advertise-client-urls=http://{}", client.advertise),
            format!("--listen-peer-urls=http://{}", peer.listen),
            format!("--initial-advertise-peer-urls=http://{}", peer.advertise),
            format!("--initial-cluster={}", members.join(",")),
            format!("--quota-backend-bytes={}", 8_u64 << 30),
            // Quorate's defaults, in milliseconds. etcd's are twice as long.
            "--heartbeat-interval=50".to_owned(),
            "--election-timeout=500".to_owned(),
        ];
        [self.program.clone().into()].into_iter().chain(flags.map(Into::into)).collect()
    }

    fn leader(&self, runtime: &Runtime) -> Option<Leader> {
        let status = |endpoint: &Endpoint| {
            let ask = async { etcd_api::Client::connect(&endpoint.listen).await.ok()?.status().await.ok() };
            runtime.block_on(async { timeout(STATUS_TIMEOUT, ask).await.ok()? })
        };
        let all = self.clients.iter().map(status).collect::<Option<Vec<_>>>()?;
        let server = all.iter().position(etcd_api::StatusResponse::leads)?;
        let is_agreed = all.iter().all(|status| status.leader == all[server].leader);
        is_agreed.then_some(Leader { server, term: all[server].term })
    }

    fn client(&self, runtime: &Runtime, server: usize) -> Result<Client, LoadError> {
        Ok(Client::Etcd(runtime.block_on(etcd_api::Client::connect(&self.clients[server].advertise))?))
    }
}

/// Returns the path of etcd, and its version.
pub(super) fn find() -> Result<(PathBuf, String), Failure> {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = env::split_paths(&path).chain([PathBuf::from("/usr/bin")]);
    let binary = directories.map(|directory| directory.join("etcd")).find(|file| file.is_file());
    let binary = binary.ok_or(Omitted::Missing {
        program: "etcd",
        remedy: "on Debian: apt-get install etcd-server, or put etcd 3 from its own releases into PATH",
    })?;
    let output = Command::new(&binary).arg("--version").output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Ok((binary, version.unwrap_or("of an unknown version").to_owned()))
}
