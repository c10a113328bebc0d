//! Detects whether source and target are the same database, or one is a replica of the other.
//!
//! The check runs before any modification and queries both servers, because different URLs can lead
//! to the same data.

use std::collections::BTreeSet;

use common::base::error_code::Code;
use common::plan::naming;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::{Engine, TableSchema};
use common::spec::job::JobSpec;
use connector_base::api::database_identity::{DatabaseIdentity, IdentityMarker};
use connector_base::{Connector, Error, Result};

const NAME: &str = "another-database";

/// The relationship between the source server and the target server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerRelation {
    Unrelated,
    /// The same server, or members of the same cluster.
    Same,
    /// The source is a replica of the target, so writes to the target reach the source.
    SourceIsReplica,
    TargetIsReplica,
}

/// Fails if the job would write to the data that it reads, directly or through replication.
/// Separate schemas on one server are allowed.
pub(crate) async fn ensure_distinct(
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
    let (relation, folds_names) = detect_relation(source, target).await?;
    if relation == ServerRelation::Unrelated || !schemas_overlap(spec, tables, engine, folds_names)
    {
        return Ok(());
    }
    if relation != ServerRelation::Same && spec.only_reads() {
        return Ok(());
    }
    Err(relation_error(relation, spec, engine))
}

/// Returns whether the source is a replica of the target, even if its replication is stopped.
pub(crate) async fn is_configured_replica(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Result<bool> {
    let engine = spec
        .source
        .engine()
        .filter(|engine| spec.target.engine() == Some(*engine));
    Ok(
        engine.is_some_and(|engine| schemas_overlap(spec, tables, engine, false))
            && matches_any_marker(
                target,
                &source.server_objects().configured_upstream().await?,
            )
            .await?,
    )
}

/// Returns whether making the source read-only would also make the target read-only. Depending on
/// the engine, read-only mode covers a server or one database.
pub(crate) async fn share_read_only_scope(
    source: &dyn Connector,
    target: &dyn Connector,
) -> Result<bool> {
    let DatabaseIdentity { own, held, .. } = source.identity().await?;
    let same = matches_any_marker(target, &own).await?;
    drop(held);
    Ok(same)
}

/// Runs the preflight check that source and target are distinct databases.
pub(crate) async fn check(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
) -> Check {
    match ensure_distinct(source, target, spec, tables).await {
        Ok(()) => Check::passed(
            NAME,
            CheckScope::Both,
            "source and target are different databases",
        ),
        Err(error) => super::check_from_error(NAME, CheckScope::Both, &error),
    }
}

async fn detect_relation(
    source: &dyn Connector,
    target: &dyn Connector,
) -> Result<(ServerRelation, bool)> {
    let of_target = async { target.identity().await.map(|identity| identity.upstream) };
    let (of_source, target_upstream) = tokio::join!(source.identity(), of_target);
    let DatabaseIdentity {
        own,
        upstream,
        folds_names,
        held,
    } = of_source?;
    let same = matches_any_marker(target, &own).await?;
    drop(held);
    if same {
        return Ok((ServerRelation::Same, folds_names));
    }
    if matches_any_marker(target, &upstream).await? {
        return Ok((ServerRelation::SourceIsReplica, folds_names));
    }
    let upstream = target_upstream?;
    let relation = if matches_any_marker(source, &upstream).await? {
        ServerRelation::TargetIsReplica
    } else {
        ServerRelation::Unrelated
    };
    Ok((relation, folds_names))
}

async fn matches_any_marker(connector: &dyn Connector, markers: &[IdentityMarker]) -> Result<bool> {
    for marker in markers {
        if connector.matches_marker(marker).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether the job writes to a schema that it also reads.
fn schemas_overlap(
    spec: &JobSpec,
    tables: &[TableSchema],
    engine: Engine,
    folds_names: bool,
) -> bool {
    let default = |endpoint| naming::default_schema(endpoint).unwrap_or_default();
    let (source, target) = (default(&spec.source), default(&spec.target));
    let fold_case = |name: String| {
        if folds_names {
            name.to_lowercase()
        } else {
            name
        }
    };
    if tables.is_empty() {
        return fold_case(source) == fold_case(target);
    }
    let read: BTreeSet<String> = { tables.iter() }
        .map(|table| fold_case(table.schema.clone().unwrap_or_else(|| source.clone())))
        .collect();
    let written = tables.iter().map(|table| {
        let named = naming::target_table_ref(spec, table, engine, engine).schema;
        fold_case(named.unwrap_or_else(|| target.clone()))
    });
    written.into_iter().any(|schema| read.contains(&schema))
}

fn relation_error(relation: ServerRelation, spec: &JobSpec, engine: Engine) -> Error {
    let (source, target) = (&spec.source.url, &spec.target.url);
    let (what, fix) = match relation {
        ServerRelation::Unrelated | ServerRelation::Same => (
            format!("target {target} is the same database as source {source}"),
            "use a different database as the target",
        ),
        ServerRelation::SourceIsReplica => (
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
        ServerRelation::TargetIsReplica => (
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
    use common::spec::job::Endpoint;

    use super::*;

    fn spec(source: &str, target: &str) -> JobSpec {
        JobSpec::new("j", Endpoint::new(source), Endpoint::new(target))
    }

    #[test]
    fn separate_schemas_on_one_server_do_not_overlap() {
        let meets = |source, target, folds| {
            let (spec, engine) = (spec(source, target), Engine::Mysql);
            schemas_overlap(&spec, &[], engine, folds)
        };
        assert!(meets("mysql://u@a/shop", "mysql://u@b/shop", false));
        assert!(!meets("mysql://u@a/shop", "mysql://u@b/copy", false));
        assert!(!meets("mysql://u@a/shop", "mysql://u@b/Shop", false));
        assert!(meets("mysql://u@a/shop", "mysql://u@b/Shop", true));
        let (one, two) = ("postgres://u@a/db", "postgres://u@a/db?schema=other");
        assert!(!schemas_overlap(
            &spec(one, two),
            &[],
            Engine::Postgres,
            false
        ));
    }
}
