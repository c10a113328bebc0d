//! Enumerates a source's contents from `information_schema`, independently of inspection.
//!
//! The server lists only what the account may see. The check `visibility` adds an item for the rest.

use common::base::error_code::ErrorClass;
use common::cdc::FollowMode;
use common::schema::SchemaObject;
use common::schema::inventory::reconcile::CatalogEntry;
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::locale::DatabaseLocale;
use common::spec::job::JobSpec;
use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;
use connector_base::shared::connection::query_batch::QueryBatch;
use connector_base::{Result, Role};

use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::load::metadata_tables::METADATA_TABLES;

/// The note for a job without `--grants`.
pub(crate) const PRIVILEGES_NOTE: &str = "accounts and privileges are not migrated";

/// A catalog; the type, name and table of its objects; and a condition that the database completes.
type Listing = (&'static str, &'static str, &'static str);

const LISTINGS: [Listing; 9] = [
    ("TABLES", "table_type, table_name", "table_schema ="),
    (
        "STATISTICS",
        "'INDEX', index_name, table_name",
        "seq_in_index = 1 AND table_schema =",
    ),
    (
        "KEY_COLUMN_USAGE",
        "'FOREIGN KEY', constraint_name, table_name",
        "ordinal_position = 1 AND referenced_table_name IS NOT NULL AND table_schema =",
    ),
    ("ROUTINES", "routine_type, routine_name", "routine_schema ="),
    (
        "TRIGGERS",
        "'TRIGGER', trigger_name, event_object_table",
        "event_object_schema =",
    ),
    ("EVENTS", "'EVENT', event_name", "event_schema ="),
    (
        "SCHEMA_PRIVILEGES",
        "DISTINCT 'GRANT'",
        "REPLACE(table_schema, CHAR(92 USING ascii), SPACE(0)) =",
    ),
    ("TABLE_PRIVILEGES", "DISTINCT 'GRANT'", "table_schema ="),
    ("COLUMN_PRIVILEGES", "DISTINCT 'GRANT'", "table_schema ="),
];

/// The catalogs that only some versions have.
const OPTIONAL_LISTINGS: [Listing; 2] = [
    ("LIBRARIES", "'LIBRARY', library_name", "library_schema ="),
    (
        "COLUMN_STATISTICS",
        "'HISTOGRAM', table_name",
        "schema_name =",
    ),
];

/// The catalogs with details or usage counters of the listed objects.
const DETAIL_CATALOGS: &str = "CHECK_CONSTRAINTS COLUMNS COLUMNS_EXTENSIONS FILES GEOMETRY_COLUMNS \
    GLOBAL_TEMPORARY_TABLES INDEX_STATISTICS JSON_DUALITY_VIEWS JSON_DUALITY_VIEW_COLUMNS \
    JSON_DUALITY_VIEW_LINKS JSON_DUALITY_VIEW_TABLES KEY_PERIOD_USAGE PARAMETERS PARTITIONS PERIODS \
    REFERENTIAL_CONSTRAINTS ROLE_COLUMN_GRANTS ROLE_ROUTINE_GRANTS ROLE_TABLE_GRANTS \
    ROUTINE_LIBRARIES SCHEMATA SCHEMATA_EXTENSIONS SEQUENCES ST_GEOMETRY_COLUMNS TABLES_EXTENSIONS \
    TABLE_CONSTRAINTS TABLE_CONSTRAINTS_EXTENSIONS TABLE_STATISTICS TEMPORARY_TABLES \
    TRIGGERED_UPDATE_COLUMNS VIEWS VIEW_ROUTINE_USAGE VIEW_TABLE_USAGE";

const OBJECT_KINDS: [&str; 8] = [
    "view",
    "sequence",
    "function",
    "procedure",
    "package",
    "package body",
    "event",
    "library",
];

/// A system-versioned table with this many row versions is assumed to have a history.
const VERSIONS_COUNTED_MAX: u32 = 10_000;

/// Implements `CatalogReader::enumerate`.
pub(crate) async fn enumerate(host: &MysqlHost, spec: &JobSpec) -> Result<Vec<CatalogEntry>> {
    let session = &mut host.open(Role::Source, SessionUse::Read).await?;
    let mut entries = Vec::new();
    for (position, database) in session.job_databases(spec).await?.into_iter().enumerate() {
        if host.selection.is_some() {
            entries.push(CatalogEntry::object(
                SchemaObject::DATABASE,
                database.clone(),
                None,
            ));
        }
        let found = enumerate_database(session, host, &database, spec).await?;
        // The entries for privileges and unknown catalogs name no database.
        for entry in found {
            if position == 0
                || !matches!(entry, CatalogEntry::Decided(_))
                || !entries.contains(&entry)
            {
                entries.push(entry);
            }
        }
    }
    Ok(entries)
}

async fn enumerate_database(
    session: &mut MysqlSession,
    host: &MysqlHost,
    database: &str,
    spec: &JobSpec,
) -> Result<Vec<CatalogEntry>> {
    let listing = |(catalog, columns, condition): Listing| {
        let database = text_literal(database);
        format!("SELECT {columns} FROM information_schema.{catalog} WHERE {condition} {database}")
    };
    let mut queries = Vec::from(LISTINGS.map(listing));
    queries.push(other_catalogs_query());
    let mut rows = read_rows(session, queries).await?;
    let mut optional = Vec::new();
    rows.retain(|[kind, name, _]| {
        let known = OPTIONAL_LISTINGS
            .into_iter()
            .find(|listing| kind == "CATALOG" && name == listing.0);
        optional.extend(known.map(listing));
        known.is_none()
    });
    rows.extend(read_rows(session, optional).await?);
    rows.sort();
    rows.dedup();
    let versioned = rows.iter().filter(|row| row[0] == "SYSTEM VERSIONED");
    let mut versioned = Vec::from_iter(versioned.map(|row| row[1].as_str()));
    versioned.retain(|name| spec.chooses(&host.table_ref(database, name).to_string()));
    let items = find_histories(session, database, spec, &versioned).await?;
    let entries = rows
        .into_iter()
        .filter_map(|row| classify(row, (host, database), spec));
    Ok(entries
        .chain(items.into_iter().map(CatalogEntry::from))
        .collect())
}

/// Lists the further catalogs that describe the contents of databases. Plugins only add status.
fn other_catalogs_query() -> String {
    let known = DETAIL_CATALOGS
        .split(' ')
        .chain(LISTINGS.map(|listing| listing.0));
    format!(
        "SELECT 'CATALOG', table_name FROM information_schema.columns WHERE table_schema = \
         'information_schema' AND table_name NOT IN ('{}') AND table_name NOT LIKE 'INNODB%' AND \
         column_name LIKE '%SCHEMA%' AND HEX(table_name) NOT IN (SELECT HEX(plugin_name) FROM \
         information_schema.plugins)",
        Vec::from_iter(known).join("', '")
    )
}

/// Returns the type, name and table that each row of `queries` has.
async fn read_rows(session: &mut MysqlSession, queries: Vec<String>) -> Result<Vec<[String; 3]>> {
    let (count, mut batch, mut rows) = (queries.len(), QueryBatch::new(queries), Vec::new());
    for _ in 0..count {
        for row in batch.next_rows(session).await? {
            let mut cells = row.into_iter();
            rows.push(std::array::from_fn(|_| {
                cells.next().flatten().unwrap_or_default()
            }));
        }
    }
    Ok(rows)
}

/// Returns `None` for the objects of Sterna and of pt-online-schema-change.
fn classify(
    [kind, name, table]: [String; 3],
    (host, database): (&MysqlHost, &str),
    spec: &JobSpec,
) -> Option<CatalogEntry> {
    let [as_table, table] = [&name, &table].map(|name| host.table_ref(database, name).to_string());
    let as_object = host.object_name(database, &name);
    let kind = kind.to_lowercase();
    Some(match kind.as_str() {
        "temporary" => return None,
        "base table" if METADATA_TABLES.contains(&name.as_str()) => return None,
        "trigger" if name.starts_with(BLOCK_TRIGGER_PREFIX) || name.starts_with("pt_osc_") => {
            return None;
        }
        "base table" | "system versioned" => CatalogEntry::object("table", as_table, None),
        "trigger" => CatalogEntry::object("trigger", as_object, Some(table)),
        "index" | "foreign key" => {
            let kind = match (kind.as_str(), name.as_str()) {
                ("index", "PRIMARY") => "primary key",
                ("index", _) => "index",
                _ => "foreign key",
            };
            CatalogEntry::TablePart { kind, name, table }
        }
        "histogram" => Item::omitted(
            &kind,
            &as_table,
            Reason::Unsupported,
            Consequence::Performance,
        )
        .with_note(format!("the histogram of table {as_table} is not migrated"))
        .with_parent(as_table)
        .into(),
        "grant" => CatalogEntry::access_rule("privileges", "", PRIVILEGES_NOTE, spec),
        _ => match OBJECT_KINDS.into_iter().find(|known| *known == kind) {
            Some(kind) => CatalogEntry::object(kind, as_object, None),
            None => CatalogEntry::unknown(&kind, &name),
        },
    })
}

/// Lists the history of each system-versioned table, unless a one-time job finds it empty.
async fn find_histories(
    session: &mut MysqlSession,
    database: &str,
    spec: &JobSpec,
    tables: &[&str],
) -> Result<Vec<Item>> {
    let mut queries = Vec::new();
    for name in tables {
        let table = format!("{}.{}", quote_ident(database), quote_ident(name));
        queries.push(format!(
            "SELECT 1 FROM DUAL WHERE (SELECT COUNT(*) FROM (SELECT 1 FROM {table} FOR SYSTEM_TIME \
             ALL LIMIT {VERSIONS_COUNTED_MAX}) a) > (SELECT COUNT(*) FROM (SELECT 1 FROM {table} \
             LIMIT {}) c)",
            VERSIONS_COUNTED_MAX - 1
        ));
    }
    let (mut batch, mut items) = (QueryBatch::new(queries), Vec::new());
    for name in tables {
        let has_history = spec.follow == FollowMode::Live
            || match batch.next_rows(session).await {
                Err(failed) if failed.error.class == ErrorClass::Permanent => true,
                rows => !rows?.is_empty(),
            };
        if has_history {
            let name = &session.host().table_ref(database, name).to_string();
            let note = format!(
                "table {name} is system-versioned: its current rows are copied, not its history"
            );
            let item = Item::omitted(
                "history of table",
                name,
                Reason::Unsupported,
                Consequence::Rows,
            );
            items.push(item.with_parent(name).with_note(note));
        }
    }
    Ok(items)
}

/// Implements `CatalogReader::locale`.
pub(crate) async fn read_locale(host: &MysqlHost) -> Result<Option<DatabaseLocale>> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let sql = "SELECT default_character_set_name, default_collation_name FROM \
               information_schema.schemata WHERE schema_name = DATABASE()";
    let row = session.query_row(sql).await?;
    Ok(row.map(|row| DatabaseLocale::from_row(&["CHARACTER SET", "COLLATE"], row)))
}

/// Implements `Monitor::default_time_zone`. For `SYSTEM`, the server knows only an abbreviation.
pub(crate) async fn read_time_zone(host: &MysqlHost) -> Result<Option<String>> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let sql = "SELECT IF(@@global.time_zone = 'SYSTEM', @@system_time_zone, @@global.time_zone)";
    let row = session.query_row(sql).await?;
    Ok(row.and_then(|mut row| row.pop()?))
}
