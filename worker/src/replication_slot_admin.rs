//! Lists and drops the replication slots and other CDC resources that jobs left on a source.
//! Implements `sterna operator slot` and the upkeep of backup chains, which need no cluster.

use std::collections::BTreeSet;

use common::base::error_code::{Code, Failure};
use common::base::id::JobUid;
use common::spec::job::Endpoint;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{CdcResource, Error, Result};

use crate::connector;

/// Lists the replication slots and other CDC resources of all Sterna jobs on the source.
pub async fn list(source: &Endpoint, secrets: &Secrets) -> Result<Vec<CdcResource>> {
    let source = connector::open(source, secrets)?;
    source.change_log()?.publications().list_slots().await
}

/// Removes from the publications of `jobs` the tables that reject writes because they are published.
/// Returns a warning for each such table.
pub async fn unpublish_blocked_tables(
    source: &Endpoint,
    secrets: &Secrets,
    jobs: &BTreeSet<JobUid>,
) -> Result<Vec<String>> {
    let source = connector::open(source, secrets)?;
    source
        .change_log()?
        .publications()
        .unpublish_blocked_tables(jobs)
        .await
}

/// Drops the named replication slot or CDC resource. Fails if its job is running.
pub async fn drop(source: &Endpoint, secrets: &Secrets, name: &str) -> Result<()> {
    let source = connector::open(source, secrets)?;
    let refused = |what: String, fix: &str| {
        let mut error = Error::permanent(Code::WrongState, what);
        let failure: Failure = error.failure.fix(fix);
        error.failure = failure;
        error
    };
    let retained = source.change_log()?.publications().list_slots().await?;
    let Some(found) = retained.iter().find(|retained| retained.name == name) else {
        let what = format!("the source has no Sterna replication slot named {name}");
        return Err(refused(what, "sterna operator slot list URL"));
    };
    if found.in_use {
        let what = format!(
            "replication slot {name} is in use by a running job, which cannot continue \
                 without it"
        );
        return Err(refused(
            what,
            "complete or cancel the job, which also drops its replication slot",
        ));
    }
    source.change_log()?.release(&found.job).await
}
