//! Command-line definitions for certificates, tokens, cluster snapshots and the deletion of jobs.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use common::access::Role;

use super::{JobArg, parse_duration};

#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Create a CA and a coordinator, worker and admin certificate in --tls-dir
    Init(CertificateArgs),
    /// Issue a certificate with the CA in --tls-dir
    Issue {
        /// Role of the certificate: coordinator, worker, read, operate or admin
        role: Role,
        /// Name of the machine or person, as the audit log shows it
        name: String,
        /// Write the certificate, its key and the CA certificate to this directory [default: NAME
        /// inside --tls-dir]
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        #[command(flatten)]
        certificate: CertificateArgs,
    },
    /// Revoke a certificate or a user in the whole cluster, including open connections
    Revoke {
        /// Path of the certificate, or its serial number in hexadecimal (0xada, not ada)
        #[arg(required_unless_present = "user")]
        certificate: Option<String>,
        /// Permanently revoke the token and all certificates with this name, also future ones
        #[arg(long, value_name = "NAME", conflicts_with = "certificate")]
        user: Option<String>,
    },
}

#[derive(Clone, Debug, Args)]
pub struct CertificateArgs {
    /// Add a DNS name or IP address for HTTPS clients such as Prometheus (may be repeated)
    #[arg(long, value_name = "HOST")]
    pub host: Vec<String>,
    /// Let the certificate expire after this long
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = parse_lifetime)]
    pub expires: Duration,
}

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token and print its secret, which cannot be shown again
    Create {
        /// Name of the token, as the audit log shows it
        name: String,
        /// Grant this role: read, operate or admin
        #[arg(long)]
        role: Role,
        /// Let the token expire after this long
        #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = parse_lifetime)]
        expires: Duration,
    },
    /// List the tokens and the revoked certificates
    List,
    /// Revoke a token, including its open connections
    Revoke {
        /// Name of the token, as shown by `sterna token list`
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the cluster's jobs and history to a file
    Save {
        /// Path of the snapshot file
        file: PathBuf,
        /// Read the data directory of a stopped coordinator, for a cluster without a quorum
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Load a snapshot into a new cluster; unfinished jobs are compared with their databases and
    /// paused
    Restore {
        /// Path of the snapshot file
        file: PathBuf,
    },
}

#[derive(Clone, Debug, Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    pub job: JobArg,
    /// Also delete a failed job, leaving its replication slot and metadata in the databases
    #[arg(long)]
    pub force: bool,
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    const LIFETIME_MAX: Duration = Duration::from_secs(100 * 366 * 86_400);
    let lifetime = parse_duration(text)?;
    let is_valid = (Duration::from_secs(1)..=LIFETIME_MAX).contains(&lifetime);
    is_valid
        .then_some(lifetime)
        .ok_or_else(|| "must be between 1 second and 100 years".to_owned())
}
