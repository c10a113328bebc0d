//! Loads the certificates, token and policy that the command line and the environment name.

use common::access::Role;
use common::base::error_code::{Code, Failure};
use proto::tls::ClusterTls;
use tonic::metadata::AsciiMetadataValue;
use worker::WorkerSecurity;
use worker::policy::PolicyFile;

use crate::cli::{GlobalArgs, WorkerArgs};
use crate::output::error::{Result, io_failure};

const TOKEN_VARIABLE: &str = "STERNA_TOKEN";
const DEFAULT_POLICY_FILE: &str = "worker.policy";

/// Loads the TLS directory, if one is set, with a certificate for one of `roles`.
pub fn load_tls(global: &GlobalArgs, roles: &[Role]) -> Result<Option<ClusterTls>> {
    let load = |dir| ClusterTls::load(dir, roles, global.allow_plaintext);
    global.tls_dir.as_deref().map(load).transpose()
}

/// Returns a client's TLS settings and, if it has a token, its `authorization` header.
pub fn for_client(global: &GlobalArgs) -> Result<(Option<ClusterTls>, Option<AsciiMetadataValue>)> {
    let token = std::env::var(TOKEN_VARIABLE).unwrap_or_default();
    if token.trim().is_empty() {
        return Ok((load_tls(global, &Role::USERS)?, None));
    }
    if global.tls_dir.is_none() || global.allow_plaintext {
        let failure = Failure::new(
            Code::Usage,
            format!("{TOKEN_VARIABLE} is set, but a token is sent only over TLS"),
        );
        return Err(failure.fix(
            "set --tls-dir to a directory with the cluster's ca.crt, and omit --allow-plaintext",
        ));
    }
    let invalid = |_| {
        Failure::new(
            Code::Usage,
            format!("{TOKEN_VARIABLE} does not contain a token"),
        )
    };
    let mut header =
        AsciiMetadataValue::try_from(format!("Bearer {}", token.trim())).map_err(invalid)?;
    header.set_sensitive(true);
    Ok((load_tls(global, &[])?, Some(header)))
}

/// Returns a worker's certificates and policy. With TLS, a missing policy file denies everything, or only causes
/// warnings while the cluster moves to TLS.
pub fn for_worker(args: &WorkerArgs, global: &GlobalArgs) -> Result<WorkerSecurity> {
    if let Some(path) = &args.policy {
        std::fs::metadata(path).map_err(|error| io_failure(Code::Usage, path.display(), &error))?;
    }
    let path = args
        .policy
        .clone()
        .or_else(|| Some(global.tls_dir.as_ref()?.join(DEFAULT_POLICY_FILE)));
    let policy = path.map(|path| {
        let is_enforced = !global.allow_plaintext || path.exists();
        PolicyFile::load(path, is_enforced)
    });
    Ok(WorkerSecurity {
        tls: load_tls(global, &[Role::Worker])?,
        policy: policy.transpose()?,
    })
}
