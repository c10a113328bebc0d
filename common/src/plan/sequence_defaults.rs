//! Gives a target of another engine the sequences that no counter can replace: those that several columns
//! share, and those of columns that cannot auto-increment.
//!
//! A sequence keeps its name, by which its value follows the source's.

use std::collections::{BTreeMap, BTreeSet};

use super::mapping::find_existing_table;
use super::{Plan, TablePlan};
use crate::schema::table_index::TableIndex;
use crate::schema::{
    CanonicalType, Column, ColumnDefault, ExistingObjects, Omission, SchemaObject,
};
use crate::spec::job::JobSpec;
use crate::sql::lexer::{Syntax, TokenKind};

/// Returns the sequence of the default schema whose next value is the default of an integer column, if
/// its name needs no escaping.
fn sequence_of(column: &Column) -> Option<&str> {
    let (Some(ColumnDefault::Expression(sql)), CanonicalType::Int { .. }) =
        (&column.default, &column.canonical)
    else {
        return None;
    };
    let argument = sql.strip_prefix("nextval(")?.strip_suffix(')')?;
    let name = argument.trim_end_matches("::regclass");
    let name = name.trim_matches(['\'', '"', '`']);
    let is_plain = |character: char| character.is_ascii_alphanumeric() || character == '_';
    name.chars().all(is_plain).then_some(name)
}

/// Returns the options of a source's sequence in the syntax that all engines with sequences share.
fn options(sequence: &SchemaObject) -> String {
    let sql = sequence.statements.first().map_or("", String::as_str);
    let tokens = Syntax::STANDARD.tokens(sql);
    let words = tokens.filter(|token| token.kind != TokenKind::QuotedIdentifier);
    let text = String::from_iter(words.map(|token| token.text)).to_ascii_uppercase();
    let mut options = String::new();
    for keyword in [" INCREMENT BY ", " MINVALUE ", " MAXVALUE ", " START WITH "] {
        let word = text
            .split_once(keyword)
            .and_then(|(_, rest)| rest.split(' ').next());
        // MariaDB reserves the extreme values, and takes an increment of 0 from a server setting.
        let number = word.and_then(|word| word.parse::<i64>().ok());
        let number = number.filter(|number| *number != 0 || !keyword.contains("INCREMENT"));
        let number = number.map(|number| number.clamp(i64::MIN + 1, i64::MAX - 1));
        options.extend(number.map(|number| format!("{keyword}{number}")));
    }
    let cycles = text.split(' ').any(|word| word == "CYCLE");
    options + " CACHE 1" + if cycles { " CYCLE" } else { "" }
}

/// Returns the source and target column of each default that reads a sequence, with its name.
fn sequence_columns(table: &TablePlan) -> impl Iterator<Item = (&str, &Column, usize)> {
    let columns = table.rows().columns.iter().zip(0..);
    columns.filter_map(|(row, position)| Some((sequence_of(row)?, row, position)))
}

impl Plan {
    /// Lets the columns of new tables take their defaults from sequences, and withdraws the omissions that
    /// this resolves. `objects` are the source's, and `others` the tables that were planned earlier.
    pub(super) fn assign_sequences(
        &mut self,
        spec: &JobSpec,
        objects: &[SchemaObject],
        existing: Option<&ExistingObjects>,
        others: &[TablePlan],
    ) {
        // Nothing would tell a restored sequence its value, or the original source that of a new one.
        if self.source.engine == self.target.engine
            || self.source.archive.is_some()
            || spec.is_reverse()
            || spec.has_earlier_defaults
        {
            return;
        }
        let mut users = BTreeMap::<String, BTreeSet<String>>::new();
        for table in self.tables.iter().chain(others) {
            for (sequence, row, _) in sequence_columns(table) {
                let column = format!("{}.{}", table.rows().full_name(), row.name);
                users.entry(sequence.to_owned()).or_default().insert(column);
            }
        }
        let existing = TableIndex::new(existing.into_iter().flat_map(|found| &found.tables));
        let (engine, mut resolved) = (self.target.engine, BTreeSet::new());
        for table in &mut self.tables {
            let is_new = find_existing_table(&table.target, &existing, &self.target).is_none();
            let columns =
                sequence_columns(table).filter(|_| is_new && table.target.schema.is_none());
            let columns = columns.map(|(name, row, at)| (name.to_owned(), row.name.clone(), at));
            for (name, row_name, position) in Vec::from_iter(columns) {
                let column = &mut table.target.columns[position];
                let call = engine.sql_dialect().next_value(&name, &self.target.version);
                let has_own_counter = column.auto_increment && users[&name].len() == 1;
                let Some(call) = call.filter(|_| !has_own_counter) else {
                    continue;
                };
                (column.auto_increment, column.default) =
                    (false, Some(ColumnDefault::Expression(call)));
                let is_source = |object: &&SchemaObject| {
                    object.kind == "sequence" && object.name.trim_matches('"') == name
                };
                let options = objects.iter().find(is_source).map(options);
                table.target.sequence_ddl.push(format!(
                    "CREATE SEQUENCE IF NOT EXISTS {}{}",
                    engine.facts().lexis.quoted(&name),
                    options.unwrap_or_default()
                ));
                resolved.insert(format!("{}.{row_name}", table.rows().full_name()));
            }
        }
        let is_resolved = |kind: &str, name: &str| match kind {
            "default" | "auto-increment" => resolved.contains(name),
            Omission::SHARED_SEQUENCE => {
                (users.get(name.trim_matches('"'))).is_some_and(|all| all.is_subset(&resolved))
            }
            _ => false,
        };
        let withdrawn =
            (self.omissions).extract_if(.., |omission| is_resolved(&omission.kind, &omission.name));
        let notes = BTreeSet::from_iter(withdrawn.map(|omission| omission.reason));
        self.notes.retain(|note| !notes.contains(note));
    }

    /// Returns the names of the source's sequences that the plan creates on another engine.
    pub fn translated_sequences(&self) -> BTreeSet<&str> {
        let tables = self.tables.iter().map(|table| &table.target);
        let tables = tables.filter(|table| !table.sequence_ddl.is_empty());
        tables
            .flat_map(|table| table.columns.iter().filter_map(sequence_of))
            .collect()
    }
}
