//! Tests whether a source and its tables meet the prerequisites of CDC, and suggests statements
//! that fix any problems. Nothing is modified.

use std::collections::BTreeSet;

use common::base::error_code::Failure;
use common::plan::TablePlan;
use common::schema::{CellForm, Engine, TableSchema};
use common::spec::job::JobSpec;
use connector_base::Result;
use connector_base::shared::preflight::cdc_problem_collector::CdcBlockers;
use serde::Deserialize;

use super::external_publication::{ExternalPublication, RequiredTables};
use super::{output_plugin, standby};
use crate::catalog::table_queries::{partition_tree_sql, query_as};
use crate::connection::managed_services::{Activation, Hosting};
use crate::connection::quote::{ident, quote_literal};
use crate::connection::replication;
use crate::connection::session::{PgEndpoint, PgSession};
use crate::connection::version::Feature;

/// Number of tables per catalog query.
const TABLES_PER_QUERY: usize = 500;

/// The alternative to granting the privileges that a publication of Sterna's own requires.
pub(crate) const PUBLICATION_HINT: &str = "with --publication NAME, Sterna reads a publication that a DBA created and need not own the tables";

/// The alternative to CDC on a server that has no publications.
pub(crate) const SNAPSHOT_REMEDY: &str =
    "-- omit --follow, --keep-log and --full-every to copy a consistent snapshot";

/// The job options on which the prerequisites depend.
#[derive(Clone, Copy)]
pub(crate) struct CaptureOptions<'a> {
    /// Whether the job may set REPLICA IDENTITY FULL.
    pub sets_identity: bool,
    /// The publication that a DBA created, or `None` if the job creates its own.
    pub publication: Option<&'a str>,
    /// Whether the user could still choose a publication for this job.
    pub suggests_publication: bool,
    /// Whether the job syncs unlogged tables instead of replicating them.
    pub defers_tables: bool,
}

impl CaptureOptions<'_> {
    pub(crate) fn from_spec(spec: &JobSpec) -> CaptureOptions<'_> {
        CaptureOptions {
            sets_identity: spec.set_replica_identity,
            defers_tables: spec.may_defer_tables(),
            publication: spec.publication.as_deref(),
            suggests_publication: spec.publication.is_none()
                && !spec.is_reload()
                && spec.chain.is_none()
                && !spec.has_rows()
                && !spec.target.is_archive(),
        }
    }
}

#[derive(Debug, Deserialize)]
struct ReplicationSettingsRow {
    wal_level: String,
    may_replicate: bool,
    may_create: bool,
    user: String,
    slots: i64,
    slots_max: i64,
    senders: i64,
    senders_max: i64,
}

/// The replication properties of a relation that stores rows: an ordinary table or a leaf
/// partition.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct LeafRelation {
    /// Index of the job table that this relation is, or is a partition of.
    pub at: usize,
    /// The quoted, schema-qualified name.
    pub name: String,
    is_job_table: bool,
    pub persistence: String,
    /// The replica identity setting (`pg_class.relreplident`).
    pub replica_identity: String,
    pub owner: String,
    pub is_owner: bool,
    /// The role that Sterna is connected as.
    connected_role: String,
    /// The columns of the replica identity index, which the WAL records for old rows.
    identity: Option<Vec<String>>,
    /// True if the table has virtual generated columns (PostgreSQL 18). These cannot be published,
    /// so the server rejects updates if the table is published with REPLICA IDENTITY FULL.
    has_virtual: bool,
}

impl LeafRelation {
    /// Returns whether REPLICA IDENTITY FULL is a possible fix: it is not set yet, and would not
    /// make the server reject updates.
    pub(crate) fn can_set_full_identity(&self) -> bool {
        !self.has_virtual && self.replica_identity != "f"
    }
}

/// Returns all unmet CDC prerequisites as one failure, or `None` if there are none.
pub(crate) async fn unmet_prerequisites(
    session: &mut PgSession,
    host: &PgEndpoint,
    tables: &[TableSchema],
    options: CaptureOptions<'_>,
) -> Result<Option<Failure>> {
    let (mut found, mut may_set) = (CdcBlockers::default(), false);
    let mut lacks_ownership = false;
    if let Err(failure) = session
        .server
        .version_num
        .require(Feature::Publications, "for CDC")
    {
        found.add(failure.what, Some(SNAPSHOT_REMEDY.to_owned()));
    } else if let Some(why) = standby_refusal(session, options) {
        let fix = "use the primary server in the source URL".to_owned();
        found.add(format!("the server is a standby, and {why}"), Some(fix));
    } else {
        check_server(session, host, options, &mut found).await?;
        if found.is_empty()
            && let Some(what) = replication::detect_pooler_rejection(host).await
        {
            found.add(what, Some(replication::POOLER_REMEDY.to_owned()));
        }
        if session.server.in_recovery {
            standby::check_settings(session, &mut found).await?;
        }
        let relations = match options.defers_tables {
            true => leaf_relations(session, host, tables).await?,
            false => all_leaf_relations(session, host, tables).await?,
        };
        for relation in &relations {
            if let Some(table) = tables.get(relation.at) {
                may_set |= check_relation(table, relation, options, &mut found);
                lacks_ownership |= !relation.is_owner;
            }
        }
        // These remedies come last, because a published table without a replica identity rejects
        // updates.
        if let Some(name) = options.publication {
            check_publication(session, host, name, (tables, &relations), &mut found).await?;
        }
    }
    let Some(mut failure) = found.into_failure() else {
        return Ok(None);
    };
    failure.what = format!("{}: {}", host.name, failure.what);
    if lacks_ownership && options.suggests_publication {
        failure.what.push_str(&format!(" ({PUBLICATION_HINT})"));
    }
    if may_set && options.publication.is_none() {
        let fix = "or use --set-replica-identity, which sets REPLICA IDENTITY FULL while the job \
             runs and restores the previous setting afterwards";
        failure.fixes.push(fix.to_owned());
    }
    Ok(Some(failure))
}

/// Returns the reason why the server is a standby from which the job cannot read changes at all.
pub(crate) fn standby_refusal(
    session: &PgSession,
    options: CaptureOptions<'_>,
) -> Option<&'static str> {
    match (standby::can_decode(session), options.publication) {
        _ if !session.server.in_recovery => None,
        (true, Some(_)) => None,
        (true, None) if options.suggests_publication => {
            Some("CDC requires a primary, or --publication with a publication created there")
        }
        (false, Some(_)) => Some("CDC requires a primary before PostgreSQL 16"),
        (_, None) => Some("CDC requires a primary"),
    }
}

/// Adds the reasons why a DBA's publication would omit changes of the tables to `found`.
pub(crate) async fn check_publication(
    session: &mut PgSession,
    host: &PgEndpoint,
    name: &str,
    (tables, relations): (&[TableSchema], &[LeafRelation]),
    found: &mut CdcBlockers,
) -> Result<()> {
    let logs_generated = |relation: &LeafRelation| {
        tables.get(relation.at).is_some_and(|table| {
            table
                .columns
                .iter()
                .any(|column| column.generated.is_some())
                && (relation.replica_identity == "f" || identity_problem(table, relation).is_some())
        })
    };
    let required = RequiredTables {
        tables: tables.iter().filter(|table| is_logged(table)).collect(),
        leaves: relations
            .iter()
            .map(|relation| relation.name.as_str())
            .collect(),
        logs_generated_columns: relations.iter().any(logs_generated),
    };
    let publication = ExternalPublication::new(name, session);
    publication.check(session, host, &required, found).await
}

async fn check_server(
    session: &mut PgSession,
    host: &PgEndpoint,
    options: CaptureOptions<'_>,
    found: &mut CdcBlockers,
) -> Result<()> {
    let sql = "SELECT current_setting('wal_level') AS wal_level, r.rolsuper OR r.rolreplication OR \
         EXISTS (SELECT FROM pg_catalog.pg_roles x WHERE x.rolname = 'rds_replication' AND \
         pg_has_role(x.oid, 'MEMBER')) AS may_replicate, \
         has_database_privilege(current_database(), 'CREATE') AS may_create, \
         current_user::text AS user, (SELECT count(*) FROM pg_catalog.pg_replication_slots) AS \
         slots, current_setting('max_replication_slots')::int8 AS slots_max, (SELECT count(*) FROM \
         pg_catalog.pg_stat_replication) AS senders, current_setting('max_wal_senders')::int8 AS \
         senders_max FROM pg_catalog.pg_roles r WHERE r.rolname = current_user";
    let server: Vec<ReplicationSettingsRow> = query_as(session, sql).await?;
    let Some(server) = server.into_iter().next() else {
        return Ok(());
    };
    let (user, hosting) = (ident(&server.user), Hosting::detect(session).await);
    if server.wal_level != "logical" {
        let fix = hosting.enable_logical_decoding();
        let what = format!(
            "wal_level is {}, but CDC requires logical",
            server.wal_level
        );
        found.add(what, Some(fix));
    }
    if let Some((what, fix)) = output_plugin::find_restriction(session).await? {
        found.add(what, Some(fix));
    }
    if !server.may_replicate {
        let what = format!("role {} lacks the REPLICATION attribute", server.user);
        found.add(what, Some(hosting.allow_replication(&user)));
    }
    if !server.may_create && options.publication.is_none() {
        let database = ident(&host.database);
        let what = format!(
            "role {} lacks the CREATE privilege on database {database}, which is needed to \
             create a publication",
            server.user
        );
        let fix = format!("GRANT CREATE ON DATABASE {database} TO {user}");
        found.add(what, Some(fix));
    }
    for (what, setting, used, max) in [
        (
            "slots",
            "max_replication_slots",
            server.slots,
            server.slots_max,
        ),
        (
            "senders",
            "max_wal_senders",
            server.senders,
            server.senders_max,
        ),
    ] {
        if used >= max {
            let fix = hosting.set_parameter(setting, max + 5, Activation::Restart);
            let what = format!("all replication {what} are in use ({setting} is {max})");
            found.add(what, Some(fix));
        }
    }
    Ok(())
}

/// Like [`all_leaf_relations`], but only for the tables that the WAL covers.
pub(crate) async fn leaf_relations(
    session: &mut PgSession,
    host: &PgEndpoint,
    tables: &[TableSchema],
) -> Result<Vec<LeafRelation>> {
    let mut relations = all_leaf_relations(session, host, tables).await?;
    relations.retain(|relation| tables.get(relation.at).is_some_and(is_logged));
    Ok(relations)
}

/// Returns whether the WAL covers all rows of a table, according to its inspected definition.
pub(crate) fn is_logged(table: &TableSchema) -> bool {
    Engine::Postgres.dialect().log_gap(table).is_none()
}

/// Returns the ordinary tables and leaf partitions that store the rows of `tables`.
pub(crate) async fn all_leaf_relations(
    session: &mut PgSession,
    host: &PgEndpoint,
    tables: &[TableSchema],
) -> Result<Vec<LeafRelation>> {
    let mut all = Vec::new();
    for (chunk, some) in tables.chunks(TABLES_PER_QUERY).enumerate() {
        for mut relation in query_leaf_relations(session, host, some).await? {
            relation.at += chunk * TABLES_PER_QUERY;
            all.push(relation);
        }
    }
    // A table partition that is itself a job table has its own key, which its parents may lack.
    let job_tables: BTreeSet<String> = all
        .iter()
        .filter(|relation| relation.is_job_table)
        .map(|relation| relation.name.clone())
        .collect();
    all.retain(|relation| relation.is_job_table || !job_tables.contains(&relation.name));
    Ok(all)
}

async fn query_leaf_relations(
    session: &mut PgSession,
    host: &PgEndpoint,
    tables: &[TableSchema],
) -> Result<Vec<LeafRelation>> {
    if tables.is_empty() {
        return Ok(Vec::new());
    }
    let list: Vec<String> = tables
        .iter()
        .enumerate()
        .map(|(at, table)| {
            let schema = host.schema_of(table.schema.as_deref());
            format!(
                "({at}, {}, {})",
                quote_literal(schema),
                quote_literal(&table.name)
            )
        })
        .collect();
    // The settings of the leaf partitions count, because they store the rows. A direct join with
    // the partition tree would scan all of `pg_class` for each table.
    let tree = partition_tree_sql("r.oid");
    let sql = format!(
        "SELECT v.at, c.oid = r.oid AS is_job_table, \
         format('%I.%I', n.nspname, c.relname) AS name, c.relpersistence::text AS \
         persistence, c.relreplident::text AS replica_identity, pg_get_userbyid(c.relowner)::text \
         AS owner, pg_has_role(c.relowner, 'USAGE') AS is_owner, current_user::text AS connected_role, (SELECT \
         array_agg(a.attname::text) FROM pg_index i JOIN pg_attribute a ON a.attrelid = \
         i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1]) AND \
         a.attgenerated = '' WHERE i.indrelid = c.oid AND i.indisvalid AND i.indimmediate AND CASE \
         c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END) AS \
         identity, EXISTS (SELECT FROM pg_attribute g WHERE g.attrelid = c.oid AND g.attgenerated = 'v' \
         AND NOT g.attisdropped) AS has_virtual FROM (VALUES {}) v(at, schema, name) JOIN pg_namespace t ON t.nspname = v.schema \
         JOIN pg_class r ON r.relnamespace = t.oid AND r.relname = v.name AND r.relkind IN ('r', \
         'p') JOIN pg_class c ON c.oid = ANY (CASE r.relkind WHEN 'r' THEN \
         ARRAY[r.oid] ELSE ARRAY(SELECT relid::oid FROM {tree} p WHERE isleaf) END) AND \
         c.relkind = 'r' JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY v.at, \
         name",
        list.join(", ")
    );
    query_as(session, &sql).await
}

/// Adds a relation's unmet prerequisites to `found`. Returns whether `--set-replica-identity` would
/// fix one of them.
fn check_relation(
    table: &TableSchema,
    relation: &LeafRelation,
    options: CaptureOptions<'_>,
    found: &mut CdcBlockers,
) -> bool {
    let (name, sets) = (&relation.name, options.sets_identity);
    if table.is_hypertable() {
        let what = format!("table {name} is a hypertable, whose chunks cannot be replicated");
        found.add(what, None);
        return false;
    }
    if relation.persistence != "p" {
        let fix = format!("ALTER TABLE {name} SET LOGGED; -- or exclude the table with -x");
        found.add(
            format!("table {name} is unlogged, so its changes are not written to the WAL"),
            Some(fix),
        );
        return false;
    }
    if !relation.is_owner && options.publication.is_none() {
        let what = format!(
            "table {name} is owned by {}, and only its owner can add it to a publication",
            relation.owner
        );
        let fix = crate::error::ownership_remedy(
            &ident(&relation.owner),
            &ident(&relation.connected_role),
        );
        found.add(what, Some(fix));
    }
    let settable = relation.can_set_full_identity();
    let Some(lacks) = identity_problem(table, relation).filter(|_| !(sets && settable)) else {
        return false;
    };
    found.add(lacks, Some(identity_remedy(relation)));
    settable
}

/// Describes why a relation's replica identity cannot identify changed rows, or returns `None` if
/// it can.
pub(crate) fn identity_problem(table: &TableSchema, relation: &LeafRelation) -> Option<String> {
    let name = &relation.name;
    if relation.replica_identity == "f" {
        return relation.has_virtual.then(|| {
            format!(
                "table {name} has REPLICA IDENTITY FULL and a virtual generated column: \
                 publishing it would make UPDATE and DELETE fail on the source"
            )
        });
    }
    let key = default_change_key(table);
    let none = Vec::new();
    let identity = relation.identity.as_ref().unwrap_or(&none);
    if key.is_empty() || identity.is_empty() {
        return Some(format!(
            "table {name} has no replica identity with a usable key: after it is published, \
             UPDATE and DELETE would fail on the source or not identify the changed row"
        ));
    }
    let holds = key.iter().all(|column| identity.contains(column));
    (!holds).then(|| {
        format!(
            "the replica identity of table {name} ({}) does not include all of its key \
             columns ({})",
            identity.join(", "),
            key.join(", ")
        )
    })
}

/// Returns the statement that gives a relation a usable replica identity.
pub(crate) fn identity_remedy(relation: &LeafRelation) -> String {
    let name = &relation.name;
    if relation.has_virtual {
        format!("ALTER TABLE {name} REPLICA IDENTITY DEFAULT; -- requires a primary key")
    } else {
        format!("ALTER TABLE {name} REPLICA IDENTITY FULL")
    }
}

/// Returns the columns that [`TablePlan::change_key`] selects for a table without a transformation
/// rule.
fn default_change_key(table: &TableSchema) -> Vec<String> {
    let plan = TablePlan {
        binary: false,
        source: table.clone(),
        shaped: None,
        target: table.clone(),
        form: CellForm::Native,
        split: common::plan::partitioner::TableSplit::Whole,
        columns: Vec::new(),
        rule: None,
    };
    plan.change_key()
}
