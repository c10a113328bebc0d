//! Catalog lookups for the change stream: type names, generated columns and partition hierarchies.
//! They use a separate SQL session, which reconnects after a failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::base::error_code::Code;
use common::base::limits;
use connector_base::{Error, Result, Role, SourceTransaction};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::decode::generated_columns::GeneratedColumnRow;
use super::decode::pgoutput::RelationColumn;
use super::decode::tuple_decoder::ColumnTypeRow;
use super::position;
use crate::catalog::table_queries::query_as;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::connection::version::Feature;
use crate::connection::version::float_text::FloatColumns;

/// The lowest OID of a user-defined object.
const FIRST_USER_OID: u32 = 16_384;
/// Interval between checks whether a logged commit has become visible.
const VISIBILITY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A reconnecting session for the change stream's catalog lookups.
pub(crate) struct StreamCatalog {
    host: PgEndpoint,
    session: Option<PgSession>,
    /// Built-in types by OID and modifier. Other types are not cached, because they can be renamed.
    builtin_types: BTreeMap<(u32, i32), ColumnTypeRow>,
}

/// A schema-qualified table name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct RelationName {
    pub schema: String,
    pub name: String,
}

#[derive(Debug, Deserialize)]
struct LeafPartitionRow {
    oid: u32,
}

impl StreamCatalog {
    pub(crate) fn new(host: &PgEndpoint, session: PgSession) -> StreamCatalog {
        StreamCatalog {
            host: host.clone(),
            session: Some(session),
            builtin_types: BTreeMap::new(),
        }
    }

    pub(crate) async fn session(&mut self) -> Result<&mut PgSession> {
        let alive = self.session.take().filter(PgSession::is_alive);
        let session = match alive {
            Some(session) => session,
            None => open_catalog_session(&self.host).await?,
        };
        Ok(self.session.insert(session))
    }

    /// Returns the type of each column, formatted as during inspection.
    pub(crate) async fn column_types(
        &mut self,
        columns: &[RelationColumn],
    ) -> Result<Vec<ColumnTypeRow>> {
        let keys: Vec<(u32, i32)> = columns
            .iter()
            .map(|column| (column.type_oid, column.modifier))
            .collect();
        let cached: Option<Vec<_>> = keys
            .iter()
            .map(|key| self.builtin_types.get(key).cloned())
            .collect();
        if let Some(types) = cached {
            return Ok(types);
        }
        let list: Vec<String> = columns
            .iter()
            .enumerate()
            .map(|(at, column)| format!("({at}, {}::oid, {})", column.type_oid, column.modifier))
            .collect();
        let sql = format!(
            "SELECT format_type(v.type, v.modifier) AS type, (WITH RECURSIVE d AS (SELECT oid, \
             typtype, typbasetype, typname, typnamespace FROM pg_type WHERE oid = v.type UNION ALL \
             SELECT u.oid, u.typtype, u.typbasetype, u.typname, u.typnamespace FROM d JOIN pg_type \
             u ON u.oid = d.typbasetype WHERE d.typtype = 'd') SELECT typname FROM d WHERE typtype \
             <> 'd' AND typnamespace = 'pg_catalog'::regnamespace) AS base, t.typlen AS length, \
             t.typcategory AS category FROM (VALUES {}) v(at, type, modifier) LEFT JOIN pg_type t ON \
             t.oid = v.type ORDER BY v.at",
            list.join(", ")
        );
        let types: Vec<ColumnTypeRow> = query_as(self.session().await?, &sql).await?;
        let found = keys.into_iter().zip(types.iter().cloned());
        self.builtin_types
            .extend(found.filter(|((oid, _), _)| *oid < FIRST_USER_OID));
        Ok(types)
    }

    /// Returns the floating-point numbers among `columns` whose text must be rewritten.
    pub(crate) async fn float_columns(
        &mut self,
        columns: &[RelationColumn],
    ) -> Result<FloatColumns> {
        let session = self.session().await?;
        if session.server.has(Feature::ShortestFloats) {
            return Ok(FloatColumns::default());
        }
        let types = Vec::from_iter(columns.iter().map(|column| column.type_oid.to_string()));
        let query = FloatColumns::query(&format!("ARRAY[{}]::oid[]", types.join(", ")));
        Ok(FloatColumns::parse(session.scalar(&query).await?))
    }

    /// Returns the current definitions of a relation's generated columns.
    pub(crate) async fn generated_columns(&mut self, oid: u32) -> Result<Vec<GeneratedColumnRow>> {
        let sql = format!(
            "SELECT a.attname::text AS name, format_type(a.atttypid, a.atttypmod) AS type, \
             a.atttypid::int8 AS type_oid, a.atttypmod AS modifier, pg_get_expr(d.adbin, d.adrelid) AS \
             expression, (SELECT coalesce(json_agg(json_build_object('name', i.attname::text, 'type', \
             format_type(i.atttypid, i.atttypmod), 'collation', CASE WHEN i.attcollation <> 0 THEN \
             regcollation(i.attcollation)::text END) ORDER BY i.attnum), '[]') FROM pg_attribute i WHERE \
             i.attrelid = a.attrelid AND i.attnum <> a.attnum AND EXISTS (SELECT FROM pg_depend p WHERE \
             p.refclassid = 'pg_class'::regclass AND p.refobjid = i.attrelid AND p.refobjsubid = i.attnum \
             AND ((p.classid = 'pg_class'::regclass AND p.objid = a.attrelid AND p.objsubid = a.attnum) OR \
             (p.classid = 'pg_attrdef'::regclass AND p.objid = d.oid)))) AS inputs FROM pg_attribute a JOIN \
             pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum WHERE a.attrelid = {oid}::oid AND \
             a.attgenerated <> '' AND NOT a.attisdropped ORDER BY a.attnum"
        );
        query_as(self.session().await?, &sql).await
    }

    /// Returns the partitioned tables above a relation, nearest first. The list is empty if the
    /// relation has been dropped.
    pub(crate) async fn partition_ancestors(&mut self, oid: u32) -> Result<Vec<RelationName>> {
        let sql = format!(
            "SELECT n.nspname::text AS schema, c.relname::text AS name FROM \
             unnest(ARRAY(SELECT relid FROM pg_partition_ancestors({oid}::oid))) \
             WITH ORDINALITY a(oid, at) JOIN pg_class c ON \
             c.oid = a.oid JOIN pg_namespace n ON n.oid = c.relnamespace WHERE a.oid <> {oid}::oid \
             ORDER BY a.at"
        );
        query_as(self.session().await?, &sql).await
    }

    /// Returns the current snapshot if the relation does not exist in it, and `None` otherwise.
    pub(crate) async fn snapshot_if_absent(&mut self, oid: u32) -> Result<Option<String>> {
        let sql = format!(
            "SELECT pg_current_snapshot()::text WHERE NOT EXISTS (SELECT FROM pg_class WHERE oid = \
             {oid}::oid)"
        );
        Ok(self.session().await?.scalar(&sql).await?)
    }

    /// Returns whether the relation may have been renamed or its columns altered since `snapshot`.
    /// Waits if the transaction may have done so itself, because a commit reaches the WAL before other
    /// sessions see it.
    pub(crate) async fn may_be_altered(
        &mut self,
        oid: u32,
        snapshot: &str,
        origin: &SourceTransaction,
    ) -> Result<bool> {
        let sql = format!(
            "SELECT pg_current_snapshot()::text, bool_or(age(r.made) BETWEEN 0 AND {})::text, \
             bool_or(age(r.ended) <= age('{}'::xid))::text FROM (SELECT xmin, xmax FROM pg_attribute \
             WHERE attrelid = {oid}::oid UNION ALL SELECT xmin, xmax FROM pg_class WHERE oid = \
             {oid}::oid) r(made, ended)",
            position::snapshot_age_sql(snapshot),
            origin.xid
        );
        let deadline = Instant::now() + Duration::from_millis(limits::BEGIN_DEADLINE_MS);
        while Instant::now() < deadline {
            let row = self.session().await?.row(&sql).await?.unwrap_or_default();
            let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
            if cell(2) != "true" || position::snapshot_contains(origin, &cell(0))? {
                return Ok(cell(1) != "false");
            }
            sleep(VISIBILITY_POLL_INTERVAL).await;
        }
        let what = "a schema change is in the WAL but not yet visible; the source may be waiting for a \
             synchronous standby";
        Err(Error::transient(Code::SourceFailed, what))
    }

    /// Returns the OIDs of a partitioned table's leaf partitions.
    pub(crate) async fn leaf_partitions(&mut self, root: &RelationName) -> Result<Vec<u32>> {
        let root = crate::connection::quote::qualified(&root.schema, &root.name);
        let sql = format!(
            "SELECT relid::int8 AS oid FROM pg_partition_tree({}::regclass) WHERE isleaf",
            crate::connection::quote::quote_literal(&root)
        );
        let leaves: Vec<LeafPartitionRow> = query_as(self.session().await?, &sql).await?;
        Ok(leaves.into_iter().map(|leaf| leaf.oid).collect())
    }

    /// Returns the OIDs of those tables, given by quoted name, that exist.
    pub(crate) async fn table_oids(&mut self, names: &[String]) -> Result<BTreeSet<u32>> {
        let names = names
            .iter()
            .map(|name| crate::connection::quote::quote_literal(name));
        let sql = format!(
            "SELECT to_regclass(name)::oid::text FROM unnest(ARRAY[{}]::text[]) name",
            names.collect::<Vec<_>>().join(", ")
        );
        let oids = self
            .session()
            .await?
            .rows(&sql)
            .await?
            .into_iter()
            .flatten()
            .flatten();
        Ok(oids.filter_map(|oid| oid.parse().ok()).collect())
    }

    /// Returns the number of fractional digits of `money` in the source database.
    pub(crate) async fn money_digits(&mut self) -> Result<u8> {
        crate::catalog::tables::read_money_scale(self.session().await?).await
    }
}

/// Opens a source session with the `search_path` of inspection, so that names are formatted the
/// same way.
pub(crate) async fn open_catalog_session(host: &PgEndpoint) -> Result<PgSession> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    session.set_search_path(&[&host.schema]).await?;
    Ok(session)
}
