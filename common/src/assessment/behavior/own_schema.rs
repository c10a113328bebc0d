//! Recognizes applications that create another schema for each engine, and so may not run on a
//! translated one.

use super::columns::{ColumnPair, column_names};
use crate::assessment::decision::{Decision, JobSetting, list_names};
use crate::assessment::finding::{Finding, Severity};
use crate::assessment::scan_result::Resolution;
use crate::plan::{Plan, TablePlan};
use crate::schema::CanonicalType as T;
use crate::spec::job::JobSpec;

const HISTORY_SUFFIXES: [&str; 14] = [
    "_schema",
    "alembic_version",
    "background_updates",
    "databasechangelog",
    "db_version",
    "dbversion",
    "migration_versions",
    "migrations",
    "migrationshistory",
    "module_schemas",
    "schema_compat_version",
    "schema_deltas",
    "schema_history",
    "schema_version",
];

/// Returns whether a table's name suggests that it records the version of the schema.
pub fn is_schema_history(table: &str) -> bool {
    let name = table.to_lowercase();
    HISTORY_SUFFIXES.iter().any(|it| name.ends_with(it))
}

/// Advises the application's own schema if it manages its schema, or the translation lacks parts.
pub(crate) fn advise(spec: &JobSpec, plan: &Plan) -> Option<Decision> {
    if !spec.makes_tables() || plan.source.engine == plan.target.engine {
        return None;
    }
    let tables = plan.tables.iter().map(|it| &it.source);
    // Alone, this name is too common to advise excluding the table.
    let history = tables.filter(|it| {
        is_schema_history(&it.name) || (it.name == "version" && it.columns.len() <= 2)
    });
    let mut subjects = Vec::from_iter(history.map(|it| it.full_name()));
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
            &column_names(plan, |it| {
                matches!(
                    it.source.canonical,
                    T::Text {
                        max_chars: Some(32 | 36)
                    }
                ) && it.target.canonical != T::Uuid
            }),
        );
        note(
            "JSON may need another type",
            &column_names(plan, |it| it.source.canonical == T::Json),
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
        .filter(|it| KINDS.contains(&it.kind.as_str()));
    let mut titles = Vec::from_iter(items.map(|it| it.title()));
    let dialect = plan.source.engine.dialect();
    for table in &plan.tables {
        let indexes = table.source.indexes.iter().filter(|it| {
            it.native
                .as_deref()
                .is_some_and(|it| dialect.is_special_index(it))
        });
        titles.extend(indexes.map(|it| format!("index {}", it.name)));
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
        let has_vectors = ColumnPair::in_table(table).any(|it| {
            it.target.generated.is_none() && to.dialect().values().is_search_vector(it.target)
        });
        let mut keys = plan.tables.iter().flat_map(|it| &it.source.foreign_keys);
        (is_virtual || has_vectors) && keys.all(|it| it.references_table != table.source.name)
    };
    let names = Vec::from_iter(
        plan.tables
            .iter()
            .filter(is_index)
            .map(|it| it.source.full_name()),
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
        .any(|it| it.needs_decision() && decision.subjects.contains(&it.table))
    {
        decision.severity = Severity::Blocking;
    }
    let advice = "their rows are not copied: rebuild the index with the application after each switch; to keep the rows instead, use the choices in the report";
    Some(decision.with_choice(settings, advice))
}
