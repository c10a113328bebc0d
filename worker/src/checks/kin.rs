//! Detects whether source and target are the same database, or one is a replica of the other.
//!
//! The check runs before any modification and queries both servers, because different URLs can lead
//! to the same data.

use std::collections::BTreeSet;

use common::check::{Check, End};
use common::code::Code;
use common::job::{JobSpec, Purpose};
use common::naming;
use common::schema::{Engine, TableSchema};

use crate::connector::identity::{Sign, Signs};
use crate::connector::{Connector, Error, Result};

const NAME: &str = "another-database";

/// The relationship between the source server and the target server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kin {
    None,
    /// The same server, or members of the same cluster.
    Same,
    /// The source is a replica of the target, so writes to the target reach the source.
    SourceCopies,
    TargetCopies,
}

/// Fails if the job would write to the data that it reads, directly or through replication.
/// Separate schemas on one server are allowed.
pub async fn refuse(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Result<()> {
    let (from, to) = (spec.source.engine(), spec.target.engine());
    // An archive is not a server, even though it reports the engine of its tables.
    let archived = spec.source.is_archive() || spec.target.is_archive();
    let Some(engine) = from.filter(|_| from == to && !archived) else {
        return Ok(());
    };
    let (kin, folds_names) = ask(source, target).await?;
    if kin == Kin::None || !meet(spec, tables, engine, folds_names) {
        return Ok(());
    }
    let only_reads = match &spec.purpose {
        Purpose::Migrate => false,
        Purpose::Verify(_) => true,
        Purpose::Repair(options) => options.dry_run,
    };
    if kin != Kin::Same && only_reads {
        return Ok(());
    }
    Err(told(kin, spec, engine))
}

/// Returns whether making the source read-only would also make the target read-only. Depending on
/// the engine, read-only mode covers a server or one database.
pub async fn are_closed_together(source: &dyn Connector, target: &dyn Connector) -> Result<bool> {
    let Signs { own, held, .. } = source.signs().await?;
    let same = sees(target, &own).await?;
    drop(held);
    Ok(same)
}

/// Runs the preflight check that source and target are distinct databases.
pub async fn check(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Check {
    match refuse(source, target, spec, tables).await {
        Ok(()) => Check::passed(NAME, End::Both, "source and target are different databases"),
        Err(error) => super::failed(NAME, End::Both, &error),
    }
}

async fn ask(source: &dyn Connector, target: &dyn Connector) -> Result<(Kin, bool)> {
    let Signs {
        own,
        upstream,
        folds_names,
        held,
    } = source.signs().await?;
    let same = sees(target, &own).await?;
    drop(held);
    if same {
        return Ok((Kin::Same, folds_names));
    }
    if sees(target, &upstream).await? {
        return Ok((Kin::SourceCopies, folds_names));
    }
    let Signs { upstream, .. } = target.signs().await?;
    let kin = if sees(source, &upstream).await? {
        Kin::TargetCopies
    } else {
        Kin::None
    };
    Ok((kin, folds_names))
}

async fn sees(end: &dyn Connector, signs: &[Sign]) -> Result<bool> {
    for sign in signs {
        if end.sees(sign).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether the job writes to a schema that it also reads.
fn meet(spec: &JobSpec, tables: &[TableSchema], engine: Engine, folds_names: bool) -> bool {
    let default = |endpoint| naming::default_schema(endpoint).unwrap_or_default();
    let (source, target) = (default(&spec.source), default(&spec.target));
    let fold = |name: String| {
        if folds_names {
            name.to_lowercase()
        } else {
            name
        }
    };
    if tables.is_empty() {
        return fold(source) == fold(target);
    }
    let read: BTreeSet<String> = { tables.iter() }
        .map(|table| fold(table.schema.clone().unwrap_or_else(|| source.clone())))
        .collect();
    let written = tables.iter().map(|table| {
        let named = naming::target(spec, table, engine, engine).schema;
        fold(named.unwrap_or_else(|| target.clone()))
    });
    written.into_iter().any(|schema| read.contains(&schema))
}

fn told(kin: Kin, spec: &JobSpec, engine: Engine) -> Error {
    let (source, target) = (&spec.source.url, &spec.target.url);
    let (what, fix) = match kin {
        Kin::None | Kin::Same => (
            format!("target {target} is the same database as source {source}"),
            "use a different database as the target",
        ),
        Kin::SourceCopies => (
            format!(
                "source {source} is a replica of target {target}: writes and dropped tables \
                 on the target would replicate to the source"
            ),
            if engine.facts().replicates_whole {
                "use the primary as the source, and a different database as the target"
            } else {
                "use a different database as the target, or first stop replication on the \
                 source"
            },
        ),
        Kin::TargetCopies => (
            format!(
                "target {target} is a replica of source {source}: it already has the rows, \
                 and writing to it would break its replication"
            ),
            "use a different server as the target, or first stop replication on the target",
        ),
    };
    let mut error = Error::permanent(Code::TargetIsSource, what);
    error.failure.fixes.push(fix.to_owned());
    error
}

#[cfg(test)]
mod tests {
    use common::job::Endpoint;

    use super::*;

    fn spec(source: &str, target: &str) -> JobSpec {
        JobSpec::new("j", Endpoint::new(source), Endpoint::new(target))
    }

    #[test]
    fn schemas_of_their_own_on_one_server_don_t_meet() {
        let meets = |source, target, folds| {
            let (spec, engine) = (spec(source, target), Engine::Mysql);
            meet(&spec, &[], engine, folds)
        };
        assert!(meets("mysql://u@a/shop", "mysql://u@b/shop", false));
        assert!(!meets("mysql://u@a/shop", "mysql://u@b/copy", false));
        assert!(!meets("mysql://u@a/shop", "mysql://u@b/Shop", false));
        assert!(meets("mysql://u@a/shop", "mysql://u@b/Shop", true));
        let (one, two) = ("postgres://u@a/db", "postgres://u@a/db?schema=other");
        assert!(!meet(&spec(one, two), &[], Engine::Postgres, false));
    }
}
