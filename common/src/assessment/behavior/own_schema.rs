//! Recognizes applications that create another schema for each engine, and so may not run on a
//! translated one.

use super::columns::{ColumnPair, column_names};
use crate::assessment::decision::{Decision, JobSetting, list_names};
use crate::assessment::finding::{Finding, Severity};
use crate::assessment::scan_result::Resolution;
use crate::plan::{Plan, TablePlan};
use crate::schema::{CanonicalType as T, TableSchema};
use crate::spec::job::JobSpec;

/// The history tables whose names only a migration tool uses, in lower case.
const HISTORY_TABLES: [&str; 20] = [
    "__diesel_schema_migrations",
    "__drizzle_migrations",
    "__efmigrationshistory",
    "_prisma_migrations",
    "_sqlx_migrations",
    "alembic_version",
    "applied_module_schemas",
    "applied_schema_deltas",
    "databasechangelog",
    "django_migrations",
    "doctrine_migration_versions",
    "flyway_schema_history",
    "goose_db_version",
    "knex_migrations",
    "mikro_orm_migrations",
    "oc_migrations",
    "pgmigrations",
    "schema_compat_version",
    "schema_migrations",
    "seaql_migrations",
];

/// The history tables whose names an application may use for its data, each with all its columns in
/// alphabetical order.
const HISTORY_DEFINITIONS: [(&str, &str); 4] = [
    // Laravel and TypeORM
    ("migrations", "batch id migration"),
    ("migrations", "id name timestamp"),
    // Synapse
    (
        "background_updates",
        "depends_on ordering progress_json update_name",
    ),
    ("schema_version", "lock upgraded version"),
];

/// Returns whether a known migration tool records the version of the schema in `table`. The job may
/// exclude such a table, so a similar name is not enough.
pub fn is_schema_history(table: &TableSchema) -> bool {
    let name = table.name.to_lowercase();
    let declared = table.columns.iter().filter(|column| !column.is_implicit);
    let mut columns = Vec::from_iter(declared.map(|column| column.name.to_lowercase()));
    columns.sort();
    let columns = columns.join(" ");
    HISTORY_TABLES.contains(&name.as_str())
        || HISTORY_DEFINITIONS
            .iter()
            .any(|known| known.0 == name && known.1 == columns)
}

/// Advises the application's own schema if it manages its schema, or the translation lacks parts.
pub(crate) fn advise(spec: &JobSpec, plan: &Plan) -> Option<Decision> {
    if !spec.makes_tables() || plan.source.engine == plan.target.engine {
        return None;
    }
    let tables = plan.tables.iter().map(|table| &table.source);
    // Alone, this name is too common to advise excluding the table.
    let history = tables.filter(|table| {
        is_schema_history(table) || (table.name == "version" && table.columns.len() <= 2)
    });
    let mut subjects = Vec::from_iter(history.map(|table| table.full_name()));
    let mut reasons = Vec::new();
    let mut note = |reason: &str, names: &[String]| {
        if !names.is_empty() {
            reasons.push(format!("{reason} ({})", list_names(names)));
        }
    };
    let missing = missing_code(plan);
    if subjects.is_empty() {
        subjects = missing;
        reasons.push("the translated schema lacks this code or full-text search".to_owned());
    } else {
        note(
            "it is unlikely to run, because code or full-text search is omitted",
            &missing,
        );
        note(
            "possible UUIDs stay text",
            &column_names(plan, |column| {
                matches!(
                    column.source.canonical,
                    T::Text {
                        max_chars: Some(32 | 36)
                    }
                ) && column.target.canonical != T::Uuid
            }),
        );
        note(
            "JSON may need another type",
            &column_names(plan, |column| column.source.canonical == T::Json),
        );
        reasons.insert(0, "the application manages its schema, and may expect other types and tables on this engine".to_owned());
    }
    let advice = "use the application's own schema: run its installer or migrations on the target, then assess again";
    Some(Decision::new("own-schema", subjects, reasons.join("; "))?.with_choice(Vec::new(), advice))
}

/// Returns the omitted routines, triggers and search indexes, without which statements fail.
fn missing_code(plan: &Plan) -> Vec<String> {
    const KINDS: [&str; 5] = [
        "function",
        "module of virtual table",
        "procedure",
        "trigger",
        "virtual table",
    ];
    let inventory = plan.inventory();
    let items = inventory
        .omitted()
        .filter(|item| KINDS.contains(&item.kind.as_str()));
    let mut titles = Vec::from_iter(items.map(|item| item.title()));
    let dialect = plan.source.engine.dialect();
    for table in &plan.tables {
        let indexes = table.source.indexes.iter().filter(|index| {
            index
                .native
                .as_deref()
                .is_some_and(|native| dialect.is_special_index(native))
        });
        titles.extend(indexes.map(|index| format!("index {}", index.name)));
    }
    titles
}

/// Offers to exclude the tables in which the application keeps an engine's own search index.
pub(crate) fn search_indexes(
    spec: &JobSpec,
    plan: &Plan,
    findings: &[Finding],
) -> Option<Decision> {
    let (from, to) = (plan.source.engine, plan.target.engine);
    if spec.makes_tables() || from == to {
        return None;
    }
    let is_index = |table: &&TablePlan| {
        let is_virtual = from.facts().is_file && from.dialect().log_gap(&table.source).is_some();
        let has_vectors = ColumnPair::in_table(table).any(|column| {
            column.target.generated.is_none()
                && to.dialect().values().is_search_vector(column.target)
        });
        let mut keys = plan
            .tables
            .iter()
            .flat_map(|table| &table.source.foreign_keys);
        (is_virtual || has_vectors) && keys.all(|key| key.references_table != table.source.name)
    };
    let names = Vec::from_iter(
        plan.tables
            .iter()
            .filter(is_index)
            .map(|table| table.source.full_name()),
    );
    let settings = Vec::from_iter(names.iter().map(|table| JobSetting::Resolution {
        table: table.clone(),
        column: String::new(),
        resolution: Resolution::ExcludeTable,
    }));
    let mut decision = Decision::new(
        "search-index",
        names,
        "these tables seem to be search indexes, whose form depends on the engine",
    )?;
    if findings
        .iter()
        .any(|finding| finding.needs_decision() && decision.subjects.contains(&finding.table))
    {
        decision.severity = Severity::Blocking;
    }
    let advice = "their rows are not copied: rebuild the index with the application after each switch; to keep the rows instead, use the choices in the report";
    Some(decision.with_choice(settings, advice))
}
