//! Enumerates a source's contents from the system catalogs, independently of inspection and without
//! privileges.
//!
//! An object that `pg_depend` assigns to an extension or to another object is not listed separately.
//! A catalog or kind that [`catalogs`] does not classify is listed as unknown.

mod catalogs;
mod queries;

use common::base::limits;
use common::schema::inventory::reconcile::CatalogEntry;
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::locale::DatabaseLocale;
use common::spec::job::JobSpec;
use connector_base::{Result, Role};

use crate::connection::session::{PgEndpoint, PgPurpose, TextRow};

/// The note for a job without `--grants`.
pub(crate) const PRIVILEGES_NOTE: &str = "roles, owners and privileges are not migrated: the target user owns the created objects, \
     unless a routine or view must run as its owner";

/// Implements `CatalogReader::enumerate`.
pub(crate) async fn enumerate(host: &PgEndpoint, spec: &JobSpec) -> Result<Vec<CatalogEntry>> {
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    session.set_search_path(&[&host.schema]).await?;
    let mut rows = Vec::new();
    for labels in [queries::ANY_LABEL, queries::NAMED_LABELS] {
        let sql = queries::entries_query(&host.schema, labels);
        rows = session
            .rows_within(&sql, limits::CATALOG_DEADLINE_MS)
            .await?;
        if !rows
            .iter()
            .any(|row| row[0].as_deref() == Some("security label"))
        {
            break;
        }
    }
    Ok(Vec::from_iter(
        rows.into_iter().filter_map(|row| classify(row, spec)),
    ))
}

/// Returns `None` for a part of a view or foreign table, and for an object that was just dropped.
fn classify(row: TextRow, spec: &JobSpec) -> Option<CatalogEntry> {
    let [origin, code, name, table] = <[Option<String>; 4]>::try_from(row).ok()?;
    let (origin, code, name) = (origin?, code?, name?);
    let kind = catalogs::kind(&origin, &code).or(queries::OBJECT_KINDS
        .into_iter()
        .find(|kind| *kind == origin));
    Some(match kind {
        Some("table") => CatalogEntry::object("table", table?, None),
        Some(kind @ ("index" | "primary key" | "foreign key" | "check constraint")) => {
            CatalogEntry::TablePart {
                kind,
                name,
                table: table?,
            }
        }
        Some(kind) => CatalogEntry::object(kind, name, table),
        None if code.is_empty() => classify_property(&origin, &name, table, spec),
        None => CatalogEntry::unknown(&format!("{origin} entry of kind {code}"), &name),
    })
}

/// Decides the disposition of something that inspection has no definition for.
fn classify_property(
    kind: &str,
    name: &str,
    table: Option<String>,
    spec: &JobSpec,
) -> CatalogEntry {
    let unsupported = |consequence| Item::omitted(kind, name, Reason::Unsupported, consequence);
    let mut item = match kind {
        "owners and privileges" => {
            return CatalogEntry::access_rule(kind, name, PRIVILEGES_NOTE, spec);
        }
        "comment on database" if spec.migrates_database_settings() => Item::migrated(kind, name),
        "database setting" if !name.starts_with("session_replication_role") => {
            if spec.migrates_database_settings() && !name.contains(" of role ") {
                return Item::migrated(kind, name).into();
            }
            let note = format!("{kind} {name}: migrated only with --grants, within one engine");
            return CatalogEntry::access_rule(kind, name, &note, spec);
        }
        "invalid index" => Item::omitted("index", name, Reason::Invalid, Consequence::Performance)
            .with_note(format!(
                "index {name} is invalid: invalid indexes are not migrated"
            )),
        "security label of database" | "database setting" | "hidden oid column of table" => {
            unsupported(Consequence::Behavior)
        }
        "policy added to an extension" => unsupported(Consequence::Protection),
        "table added to an extension" => unsupported(Consequence::Rows),
        "rows of extension table" => unsupported(Consequence::Unknown).with_note(format!(
            "table {name} belongs to an extension, so its rows are not copied: if the table is \
             yours, detach it with ALTER EXTENSION ... DROP TABLE"
        )),
        "object added to an extension" => unsupported(Consequence::Behavior),
        "unreadable subscription" => {
            Item::omitted_definition("subscription", name, Reason::MissingPrivilege)
        }
        _ if kind.starts_with("comment on ") => unsupported(Consequence::Metadata),
        _ => return CatalogEntry::unknown(kind, name),
    };
    item.parent = table;
    item.into()
}

/// Implements `CatalogReader::locale`.
pub(crate) async fn read_locale(host: &PgEndpoint) -> Result<Option<DatabaseLocale>> {
    const OPTIONS: [&str; 6] = [
        "ENCODING",
        "LC_COLLATE",
        "LC_CTYPE",
        "LOCALE_PROVIDER",
        "LOCALE",
        "ICU_RULES",
    ];
    let mut session = host.open(Role::Source, PgPurpose::Read).await?;
    let sql = "SELECT pg_encoding_to_char(d.encoding)::text, d.datcollate::text, d.datctype::text, \
               CASE j ->> 'datlocprovider' WHEN 'i' THEN 'icu' WHEN 'b' THEN 'builtin' ELSE 'libc' END, \
               coalesce(j ->> 'datlocale', j ->> 'daticulocale'), j ->> 'daticurules' FROM \
               pg_catalog.pg_database d, to_jsonb(d) j WHERE d.datname = current_database()";
    let row = session.row(sql).await?;
    Ok(row.map(|row| DatabaseLocale {
        time_zone: Some(session.default_time_zone()),
        ..DatabaseLocale::from_row(&OPTIONS, row)
    }))
}
