//! Finds the sequences that have only their values of the earlier backup at a recovery point.
//!
//! A restore advances each sequence past the integer columns that have it as their default. After any
//! other use, the sequence would repeat values.

use std::collections::BTreeSet;

use common::archive::ddl_log::{DdlSubject, DefinitionPart as Part};
use common::schema::{CanonicalType, Column, ColumnDefault, SchemaObject};
use connector_base::shared::preflight::check_result_builders::format_name_list;

use super::RecoveryPoint;
use crate::restore::schema_gaps::SchemaGaps;
use crate::store::schema_file::BackupSchema;
use crate::store::schema_timeline::mentions;

impl RecoveryPoint<'_> {
    /// Records the sequences of `restored` whose values the `later` backup does not have.
    pub(super) fn record_stale_sequences(
        &self,
        restored: &BackupSchema,
        later: &[SchemaObject],
        gaps: &mut SchemaGaps,
    ) {
        let is_sequence_value =
            |object: &&SchemaObject| object.is_value() && object.owner_kind() == "sequence";
        let kept = later.iter().filter(is_sequence_value);
        let kept = BTreeSet::from_iter(kept.map(|object| object.name.as_str()));
        let mut advanced = Vec::new();
        for value in restored.objects.iter().filter(is_sequence_value) {
            let parts = self.parts_of(self.commits_of(DdlSubject::Object(value.title())));
            if kept.contains(value.name.as_str()) && !parts.pending.contains(&Part::Created) {
                continue;
            }
            if follows_from_rows(&value.name, restored) {
                advanced.push(value.name.clone());
            } else {
                gaps.unknown_sequences.insert(value.name.clone());
            }
        }
        if !advanced.is_empty() {
            gaps.notes.push(format!(
                "these sequences were dropped or renamed later, so each continues after the values of \
                 its columns: {}; advance it yourself if applications also call it directly",
                format_name_list(&advanced)
            ));
        }
    }
}

/// Returns whether integer columns are the only uses of the sequence `name` that `schema` shows.
fn follows_from_rows(name: &str, schema: &BackupSchema) -> bool {
    let lowercase = without_quotes(name).to_lowercase();
    let unqualified = lowercase.rsplit('.').next().unwrap_or_default();
    let may_call = |sql: &str| {
        let sql = sql.to_lowercase();
        (sql.contains("nextval") || sql.contains("next value")) && mentions(&sql, unqualified)
    };
    // The sequence of an identity column has no definition of its own.
    let mut is_identity = true;
    for object in &schema.objects {
        let mut statements = object.statements.iter();
        if object.kind == "sequence" && object.name == name {
            is_identity = false;
            // A restore does not advance a cycling sequence.
            let create = statements.next().map(|sql| sql.to_lowercase());
            if create.is_some_and(|sql| mentions(&sql, "cycle") && !sql.contains("no cycle")) {
                return false;
            }
        } else if statements.any(|sql| may_call(sql)) {
            return false;
        }
    }
    let tables = schema.tables.iter();
    let tables = tables.flat_map(|table| [table.source(), &table.schema]);
    let mut has_column = is_identity;
    for column in tables.flat_map(|table| &table.columns) {
        if let Some(ColumnDefault::Expression(sql)) = &column.default {
            match plain_argument(sql).filter(|_| is_integer(column)) {
                Some(argument) => has_column |= is_same_sequence(argument, name),
                None if may_call(sql) => return false,
                None => {}
            }
        }
    }
    has_column
}

fn is_integer(column: &Column) -> bool {
    matches!(
        column.canonical,
        CanonicalType::Int { .. } | CanonicalType::Decimal { scale: 0, .. }
    )
}

/// Returns the quoted sequence name of a default that consists of one `nextval` call.
fn plain_argument(default: &str) -> Option<&str> {
    let argument = default.trim_start_matches('(').strip_prefix("nextval(")?;
    let argument = argument.trim_end_matches(')');
    (!argument.contains(')')).then(|| argument.trim_end_matches("::regclass"))
}

/// MariaDB, which quotes with backticks, may qualify only one of the two names with the database.
fn is_same_sequence(argument: &str, name: &str) -> bool {
    let (written, name) = (without_quotes(argument), without_quotes(name));
    let qualifies = |long: &str, short: &str| long.ends_with(&format!(".{short}"));
    written == name
        || (argument.ends_with('`') && (qualifies(&written, &name) || qualifies(&name, &written)))
}

fn without_quotes(name: &str) -> String {
    name.replace(['\'', '"', '`'], "")
}
