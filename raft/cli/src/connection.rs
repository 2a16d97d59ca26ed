//! The options for the connection to a cluster.

use std::path::PathBuf;

use clap::Args;
use quorate::{client::Admin, transport::tcp::Tls};

use crate::{failure::Failure, options::address};

/// The options for the connection to a cluster.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connection")]
pub(crate) struct Connection {
    /// A server of the cluster, which knows the others. You can name several, separated by commas
    #[arg(id = "servers", long = "server", short, env = "QUORATE_SERVER", value_name = "ADDRESS")]
    #[arg(value_delimiter = ',', value_parser = address)]
    servers: Vec<String>,
    /// The id of the cluster, as `quorate status` shows it. Nothing is sent to servers of other clusters
    #[arg(long, env = "QUORATE_CLUSTER_ID", value_name = "ID", value_parser = cluster_id)]
    cluster_id: Option<u64>,
    /// The file with an admin's secret, or with the cluster's
    #[arg(long, env = "QUORATE_SECRET_FILE", value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// If the servers use certificates: the certificate of the cluster's authority, as PEM
    #[arg(long, env = "QUORATE_AUTHORITY", value_name = "FILE", requires_all = ["certificate", "key"])]
    #[arg(conflicts_with = "secret_file")]
    authority: Option<PathBuf>,
    /// A certificate for the DNS name admin.quorate that the authority has signed
    #[arg(long, env = "QUORATE_CERTIFICATE", value_name = "FILE", requires = "authority")]
    certificate: Option<PathBuf>,
    /// The key of the certificate
    #[arg(long, env = "QUORATE_KEY", value_name = "FILE", requires = "authority")]
    key: Option<PathBuf>,
}

impl Connection {
    pub(crate) fn admin(&self) -> Result<Admin, Failure> {
        if self.servers.is_empty() {
            let text =
                "name a server of the cluster with --server, or in the environment variable QUORATE_SERVER";
            return Err(Failure::Usage(text.to_owned()));
        }
        let mut builder = Admin::builder(self.servers.clone());
        if let Some(id) = self.cluster_id {
            builder = builder.cluster_id(id);
        }
        if let Some(path) = &self.secret_file {
            return Ok(builder.secret_file(path).map_err(Failure::of)?.connect());
        }
        if let (Some(authority), Some(certificate), Some(key)) =
            (&self.authority, &self.certificate, &self.key)
        {
            builder = builder.tls(Tls::from_pem_files(authority, certificate, key).map_err(Failure::of)?);
        }
        Ok(builder.connect())
    }
}

fn cluster_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_| "write the 16 hexadecimal digits that `quorate status` shows".to_owned())
}
