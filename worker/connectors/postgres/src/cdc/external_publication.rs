//! Checks a publication that a DBA created (`follow.publication`). Sterna only reads it.
//!
//! The publication must deliver every change of the job's tables, with all columns, under the name
//! of the table that stores the row. It may contain other tables too.

use std::collections::BTreeSet;

use common::schema::TableSchema;
use connector_base::Result;
use connector_base::shared::preflight::cdc_problem_collector::CdcBlockers;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use serde::Deserialize;

use crate::catalog::table_queries::query_as;
use crate::connection::quote::{ident, qualified, quote_literal};
use crate::connection::session::{PgEndpoint, PgSession};
use crate::connection::version::{Feature, ServerVersion};

/// Condition that the publication `p` publishes every operation.
const ALL_OPERATIONS: &str = "p.pubinsert AND p.pubupdate AND p.pubdelete AND p.pubtruncate";

/// A publication that Sterna did not create, on a server of a known version.
#[derive(Clone, Copy)]
pub(super) struct ExternalPublication<'a> {
    name: &'a str,
    server_version: ServerVersion,
}

/// The tables whose changes a publication must deliver.
pub(super) struct RequiredTables<'a> {
    /// The tables that the WAL covers.
    pub tables: Vec<&'a TableSchema>,
    /// The quoted names of the ordinary tables and leaf partitions that store their rows.
    pub leaves: BTreeSet<&'a str>,
    /// Whether a table with a generated column has or needs REPLICA IDENTITY FULL.
    pub logs_generated_columns: bool,
}

#[derive(Deserialize)]
struct PublicationOptionsRow {
    has_all_operations: bool,
    is_via_root: bool,
    omits_generated: bool,
}

impl<'a> ExternalPublication<'a> {
    pub(super) fn new(name: &'a str, session: &PgSession) -> ExternalPublication<'a> {
        ExternalPublication {
            name,
            server_version: session.server.version_num,
        }
    }

    /// Returns an SQL condition that holds if the publication includes the table with OID `table`:
    /// by name, by schema, through a partitioned table or as one of all tables. Only catalog rows
    /// count for whose `xmin` the condition returned by `counts` holds.
    fn includes_sql(self, table: &str, counts: impl Fn(&str) -> String) -> String {
        let by_schema = if self.server_version.has(Feature::PublicationFilters) {
            // Only SET SCHEMA changes a table's dependency on its schema.
            format!(
                "EXISTS (SELECT FROM up JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND \
                 d.objid = up.oid AND d.refclassid = 'pg_namespace'::regclass JOIN \
                 pg_publication_namespace s ON s.pnnspid = d.refobjid WHERE s.pnpubid = p.oid AND \
                 {} AND {})",
                counts("s.xmin"),
                counts("d.xmin")
            )
        } else {
            "false".to_owned()
        };
        format!(
            "EXISTS (WITH RECURSIVE up(oid) AS (SELECT {table} UNION ALL SELECT i.inhparent FROM up \
             JOIN pg_class k ON k.oid = up.oid AND k.relispartition JOIN pg_inherits i ON \
             i.inhrelid = k.oid WHERE {}) SELECT FROM pg_publication p WHERE p.pubname = {} AND {} \
             AND (p.puballtables OR EXISTS (SELECT FROM up JOIN pg_publication_rel r ON r.prrelid = \
             up.oid WHERE r.prpubid = p.oid AND {}) OR {by_schema}))",
            counts("i.xmin"),
            quote_literal(self.name),
            counts("p.xmin"),
            counts("r.xmin")
        )
    }

    /// Returns a query for the OIDs of the tables that have a row filter or a column list.
    pub(crate) fn filtered_tables_sql(self) -> String {
        let is_filtered = if self.server_version.has(Feature::PublicationFilters) {
            "r.prqual IS NOT NULL OR r.prattrs IS NOT NULL"
        } else {
            "false"
        };
        format!(
            "SELECT r.prrelid FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid \
             WHERE p.pubname = {} AND ({is_filtered})",
            quote_literal(self.name)
        )
    }

    /// Returns an SQL condition that holds if all operations on the table with OID `table` were
    /// published without interruption. `is_old` tests that the catalog row with a given `xmin`
    /// predates the period in question, so that a change that was undone again is found too.
    pub(crate) fn stayed_published_sql(
        self,
        table: &str,
        is_old: impl Fn(&str) -> String,
    ) -> String {
        format!(
            "EXISTS (SELECT FROM pg_publication p WHERE p.pubname = {} AND {ALL_OPERATIONS} AND NOT \
             p.pubviaroot) AND {}",
            quote_literal(self.name),
            self.includes_sql(table, is_old)
        )
    }

    /// Adds every reason why the publication would omit changes to `found`, with the statements that
    /// correct it.
    pub(super) async fn check(
        self,
        session: &mut PgSession,
        host: &PgEndpoint,
        required: &RequiredTables<'_>,
        found: &mut CdcBlockers,
    ) -> Result<()> {
        let (name, quoted) = (self.name, ident(self.name));
        let missing = self.missing_tables(session, host, required).await?;
        let sql = format!(
            "SELECT {ALL_OPERATIONS} AS has_all_operations, p.pubviaroot AS is_via_root, \
             coalesce(to_jsonb(p) ->> 'pubgencols' = 'n', false) AS omits_generated FROM \
             pg_publication p WHERE p.pubname = {}",
            quote_literal(name)
        );
        let options: Vec<PublicationOptionsRow> = query_as(session, &sql).await?;
        let Some(options) = options.first() else {
            let mut create = format!("CREATE PUBLICATION {quoted} FOR TABLE {}", only(&missing));
            if self.server_version.has(Feature::PublishedGeneratedColumns) {
                create.push_str(" WITH (publish_generated_columns = stored)");
            }
            found.add(format!("publication {name} does not exist"), Some(create));
            return Ok(());
        };
        self.check_options(options, required, found);
        if !missing.is_empty() {
            let what = format!(
                "publication {name} does not include {}",
                format_name_list(&missing)
            );
            let fix = format!("ALTER PUBLICATION {quoted} ADD TABLE {}", only(&missing));
            found.add(what, Some(fix));
        }
        let sql = format!(
            "SELECT format('%I.%I', n.nspname, c.relname) FROM pg_class c JOIN pg_namespace n ON \
             n.oid = c.relnamespace WHERE c.oid IN ({}) ORDER BY 1",
            self.filtered_tables_sql()
        );
        let filtered = session.rows(&sql).await?.into_iter().flatten().flatten();
        for table in filtered.filter(|table| required.leaves.contains(table.as_str())) {
            let what = format!("publication {name} has a row filter or a column list for {table}");
            let fix = format!(
                "BEGIN; ALTER PUBLICATION {quoted} DROP TABLE ONLY {table}; ALTER PUBLICATION \
                 {quoted} ADD TABLE ONLY {table}; COMMIT"
            );
            found.add(what, Some(fix));
        }
        Ok(())
    }

    fn check_options(
        self,
        options: &PublicationOptionsRow,
        required: &RequiredTables<'_>,
        found: &mut CdcBlockers,
    ) {
        for (is_wrong, problem, setting) in [
            (
                !options.has_all_operations,
                "does not publish all operations",
                if self.server_version.has(Feature::PublishedTruncate) {
                    "publish = 'insert, update, delete, truncate'"
                } else {
                    "publish = 'insert, update, delete'"
                },
            ),
            (
                options.is_via_root,
                "has publish_via_partition_root enabled, which omits TRUNCATE of a table partition",
                "publish_via_partition_root = false",
            ),
            (
                options.omits_generated && required.logs_generated_columns,
                "omits generated columns, so UPDATE and DELETE fail with REPLICA IDENTITY FULL",
                "publish_generated_columns = stored",
            ),
        ] {
            if is_wrong {
                let fix = format!("ALTER PUBLICATION {} SET ({setting})", ident(self.name));
                found.add(format!("publication {} {problem}", self.name), Some(fix));
            }
        }
    }

    /// Returns the quoted names of the `tables` that the publication does not include. A partitioned
    /// table must itself be included if possible, so that future table partitions are published.
    async fn missing_tables(
        self,
        session: &mut PgSession,
        host: &PgEndpoint,
        required: &RequiredTables<'_>,
    ) -> Result<Vec<String>> {
        let name = |table: &TableSchema| {
            quote_literal(&qualified(
                host.schema_of(table.schema.as_deref()),
                &table.name,
            ))
        };
        let names: Vec<String> = if self.server_version.has(Feature::PublishedPartitionedTables) {
            required.tables.iter().copied().map(name).collect()
        } else {
            required
                .leaves
                .iter()
                .map(|leaf| quote_literal(leaf))
                .collect()
        };
        let sql = format!(
            "SELECT format('%I.%I', n.nspname, c.relname) FROM unnest(ARRAY[{}]::text[]) v(name) JOIN \
             pg_class c ON c.oid = to_regclass(v.name) JOIN pg_namespace n ON n.oid = \
             c.relnamespace WHERE c.relkind IN ('r', 'p') AND NOT {} ORDER BY 1",
            names.join(", "),
            self.includes_sql("c.oid", |_| "true".to_owned())
        );
        let rows = session.rows(&sql).await?;
        Ok(rows.into_iter().flatten().flatten().collect())
    }
}

/// Returns a table list for a publication that leaves out inheritance children.
fn only(tables: &[String]) -> String {
    format!("ONLY {}", tables.join(", ONLY "))
}
