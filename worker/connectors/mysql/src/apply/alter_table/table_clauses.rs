//! Generates the `ALTER TABLE` clauses for a table's columns, indexes and CHECK constraints.

use common::schema::difference::{Backfill, TableChange, widens};
use common::schema::{
    CanonicalType, CheckConstraint, Column, ColumnDefault, Engine, Index, TableSchema,
};
use common::sql::condition::references_column;
use connector_base::Result;
use connector_base::api::table_alteration::TableAlteration;
use connector_base::shared::pending_changes::{
    PendingColumns, added_check, matching_checks, pending_indexes,
};

use super::column_definition::{ColumnDefinition, default_literal, is_large_object};
use super::table_options::{default_collation, option_clauses};
use crate::catalog::create_table_parser::definition_lines;
use crate::catalog::inspection::require_supported_types;
use crate::catalog::type_mapping::normalize_type;
use crate::connection::quote::{quote_ident, quote_idents};
use crate::connection::session::MysqlServerInfo;
use crate::ddl::sql_builder::{index_sql, named_foreign_keys};

/// The clauses that one table of an alteration still needs.
pub(super) struct TableClauses<'a> {
    pub change: &'a TableAlteration,
    pub existing: &'a TableSchema,
    pub pending: PendingColumns<'a>,
    server: &'a MysqlServerInfo,
    pub clauses: Vec<String>,
    /// The clauses of a second statement. Within the first, they would replace the backfills.
    pub defaults: Vec<String>,
    /// The current names of the columns whose change a foreign key may prevent.
    pub key_columns: Vec<String>,
}

impl<'a> TableClauses<'a> {
    pub(super) fn new(
        change: &'a TableAlteration,
        existing: &'a TableSchema,
        server: &'a MysqlServerInfo,
    ) -> Result<Self> {
        change.require_alterable(true)?;
        require_supported_types(&change.after.target)?;
        let names = Vec::from_iter(existing.columns.iter().map(|column| column.name.as_str()));
        let mut table = Self {
            change,
            existing,
            pending: PendingColumns::new(change, &names)?,
            server,
            clauses: Vec::new(),
            defaults: Vec::new(),
            key_columns: Vec::new(),
        };
        table.alter_columns()?;
        table.alter_indexes()?;
        table.alter_primary_key();
        table.alter_checks()?;
        table.clauses.extend(option_clauses(change)?);
        Ok(table)
    }

    fn alter_columns(&mut self) -> Result<()> {
        let (after, existing) = (&self.change.after.target, self.existing);
        for &name in &self.pending.dropped {
            self.clauses
                .push(format!("DROP COLUMN {}", quote_ident(name)));
            self.key_columns.push(name.to_owned());
        }
        let (mut position, mut last_unmoved) = (" FIRST".to_owned(), 0);
        for column in &after.columns {
            if let Some(name) = self.pending.current_name(&column.name) {
                let Some(index) = existing
                    .columns
                    .iter()
                    .position(|column| column.name.eq_ignore_ascii_case(name))
                else {
                    return Err(self
                        .change
                        .unsupported(&format!("the target lacks column {name}")));
                };
                let is_moved = index < last_unmoved && self.change.has(&TableChange::ColumnOrder);
                last_unmoved = last_unmoved.max(index);
                self.modify_column(
                    column,
                    &existing.columns[index],
                    if is_moved { &position } else { "" },
                );
            } else {
                self.add_column(column, &position)?;
            }
            position = format!(" AFTER {}", quote_ident(&column.name));
        }
        Ok(())
    }

    fn definition(&self, table: &TableSchema, column: &Column) -> ColumnDefinition {
        let mut definition = ColumnDefinition::new(table, column);
        let [old, new] =
            [&self.change.before.target, &self.change.after.target].map(default_collation);
        let is_replaced = old != new && self.change.has(&TableChange::Options);
        let effective = if is_replaced {
            new
        } else {
            default_collation(self.existing)
        };
        let [stated, effective] = [default_collation(table), effective]
            .map(|options| Engine::Mysql.dialect().settled(options.join(" ")));
        if stated != effective {
            definition.state_collation(column);
        }
        definition
    }

    fn add_column(&mut self, column: &Column, position: &str) -> Result<()> {
        let planned = self.definition(&self.change.after.target, column);
        let default = match self.change.backfill(&column.name) {
            _ if column.generated.is_some() => String::new(),
            Some(Backfill::Value(_) | Backfill::Null)
                if column.auto_increment && !self.change.is_synced =>
            {
                return self.change.require_constant_default(column);
            }
            // The implicit default is empty. MySQL copies the table for an explicit one.
            Some(Backfill::Value(cell))
                if cell.is_empty() && !column.nullable && is_large_object(column) =>
            {
                String::new()
            }
            Some(Backfill::Value(cell)) => {
                let literal = default_literal(column, self.change.after.form, cell);
                let reason = format!(
                    "the value of the new column {} is not a valid default",
                    column.name
                );
                format!(
                    " DEFAULT {}",
                    literal.ok_or_else(|| self.change.unsupported(&reason))?
                )
            }
            Some(Backfill::Unknown) if !self.change.is_synced => {
                self.change.require_constant_default(column)?;
                planned.default.clone()
            }
            _ if column.nullable => " DEFAULT NULL".to_owned(),
            _ => planned.default.clone(),
        };
        let initial = ColumnDefinition {
            default,
            ..planned.clone()
        };
        self.clauses.push(format!(
            "ADD COLUMN {}{position}",
            initial.sql(&column.name)
        ));
        if initial != planned && !column.auto_increment {
            self.set_default(column, &planned);
        }
        Ok(())
    }

    fn set_default(&mut self, column: &Column, definition: &ColumnDefinition) {
        let name = quote_ident(&column.name);
        let is_expression = matches!(
            column.default,
            Some(ColumnDefault::CurrentTimestamp { .. } | ColumnDefault::Expression(_))
        );
        // After DROP DEFAULT, MySQL rejects inserts that omit the column, even if it is nullable.
        let is_null = column.nullable
            && (self.change.after.target.native_ddl.is_none() || is_large_object(column));
        self.defaults.push(match definition.default.as_str() {
            _ if !self.server.mariadb && (is_expression || is_large_object(column)) => {
                format!("MODIFY COLUMN {}", definition.sql(&column.name))
            }
            "" if is_null => format!("ALTER COLUMN {name} SET DEFAULT NULL"),
            "" => format!("ALTER COLUMN {name} DROP DEFAULT"),
            default => format!("ALTER COLUMN {name} SET{default}"),
        });
    }

    /// Returns the target's definition of a column with the clauses that the alteration changes.
    fn merged_definition(&self, column: &Column, found: &Column) -> ColumnDefinition {
        let (change, name) = (self.change, column.name.as_str());
        let planned = self.definition(&change.after.target, column);
        let mut merged = self.definition(self.existing, found);
        let Some(old) = change.old_column(name) else {
            // An interrupted attempt may have left the backfill as the default.
            return ColumnDefinition {
                default: planned.default,
                ..merged
            };
        };
        let changes = |kind: fn(String) -> TableChange| change.changes(kind, name);
        let is_wider = normalize_type(&found.native_type) != normalize_type(&old.native_type)
            && !matches!(
                column.canonical,
                CanonicalType::Enum { .. } | CanonicalType::Set { .. }
            )
            && widens(Engine::Mysql, column, found);
        let has_other_options = changes(TableChange::ColumnOptions);
        let is_retyped = (change.is_retyped(name) && !is_wider) || changes(TableChange::Generation);
        let has_other_nulls = changes(TableChange::SetNotNull)
            || changes(TableChange::DropNotNull)
            || changes(TableChange::Generation);
        let has_other_default = changes(TableChange::Default)
            || changes(TableChange::ChangeType)
            || changes(TableChange::AutoIncrement)
            || changes(TableChange::Generation);
        let has_other_check = ColumnDefinition::new(&change.before.target, old).check
            != planned.check
            || (is_retyped && found.canonical == CanonicalType::Json);
        let has_other_comment = change.has(&TableChange::Comment(Some(name.to_owned())));
        let is_computed = column.generated.is_some() && !self.pending.renamed.is_empty();
        for (is_changed, clause, planned) in [
            (
                is_retyped || has_other_options || is_computed,
                &mut merged.data_type,
                planned.data_type,
            ),
            (
                has_other_nulls,
                &mut merged.nullability,
                planned.nullability,
            ),
            (has_other_options, &mut merged.options, planned.options),
            (has_other_default, &mut merged.default, planned.default),
            (has_other_default, &mut merged.on_update, planned.on_update),
            (
                changes(TableChange::AutoIncrement),
                &mut merged.auto_increment,
                planned.auto_increment,
            ),
            (has_other_comment, &mut merged.comment, planned.comment),
            (has_other_check, &mut merged.check, planned.check),
        ] {
            if is_changed {
                *clause = planned;
            }
        }
        merged
    }

    fn modify_column(&mut self, column: &Column, found: &Column, position: &str) {
        let (current, merged) = (
            self.definition(self.existing, found),
            self.merged_definition(column, found),
        );
        let is_renamed = self.pending.new_name(&found.name) != found.name;
        let (from, to) = (quote_ident(&found.name), quote_ident(&column.name));
        // A column constraint follows a rename.
        let renamed = ColumnDefinition {
            default: merged.default.clone(),
            check: current.check.replace(&from, &to),
            ..current.clone()
        };
        let mut merged = merged;
        if merged.check == current.check {
            merged.check.clone_from(&renamed.check);
        }
        if merged != renamed || !position.is_empty() || (is_renamed && self.server.is_mysql_57()) {
            self.clauses.push(format!(
                "CHANGE COLUMN {from} {}{position}",
                merged.sql(&column.name)
            ));
            // In MySQL, a nullable column may lack a default, which no definition expresses.
            if merged.default.is_empty()
                && merged.nullability == " NULL"
                && self.change.after.keeps_definition()
                && !is_large_object(column)
            {
                self.set_default(column, &merged);
            }
        } else {
            self.clauses
                .extend(is_renamed.then(|| format!("RENAME COLUMN {from} TO {to}")));
            if merged.default != current.default {
                self.set_default(column, &merged);
            }
        }
        // This depends on the plans alone, so that a retry restores the same keys.
        let is_key_change = |old: &Column| {
            (&old.name, old.nullable, old.auto_increment)
                != (&column.name, column.nullable, column.auto_increment)
        };
        if self.change.is_retyped(&column.name)
            || self
                .change
                .old_column(&column.name)
                .is_some_and(is_key_change)
        {
            self.key_columns.push(found.name.clone());
        }
    }

    fn uses_dropped_column(&self, sql: &str) -> bool {
        self.pending
            .dropped
            .iter()
            .any(|name| references_column(sql, Engine::Mysql, name))
    }

    fn alter_indexes(&mut self) -> Result<()> {
        let (before, existing) = (&self.change.before.target, self.existing);
        let names = Vec::from_iter(existing.indexes.iter().map(|index| index.name.as_str()));
        let (mut dropped, renamed) = pending_indexes(self.change, &names);
        let keys = named_foreign_keys(before);
        for index in &existing.indexes {
            let parts = index_sql(index).replacen(&quote_ident(&index.name), "", 1);
            let is_affected = self
                .pending
                .dropped
                .iter()
                .any(|name| parts.contains(&quote_ident(name)));
            let is_planned = before
                .indexes
                .iter()
                .chain(&self.change.after.target.indexes)
                .any(|other| other.name == index.name);
            let own_key = keys
                .iter()
                .position(|(name, key)| *name == index.name && is_key_index(index, &key.columns));
            let is_orphan = !is_planned
                && own_key.is_some_and(|position| self.change.drops_foreign_key(position));
            if !(is_affected || is_orphan) || dropped.contains(&index.name.as_str()) {
                continue;
            }
            // The server creates an index for a foreign key that has none.
            if !keys
                .iter()
                .any(|(name, key)| *name == index.name || is_key_index(index, &key.columns))
            {
                return Err(self
                    .change
                    .blocked(&format!("index {} uses a dropped column", index.name)));
            }
            dropped.push(&index.name);
            self.key_columns
                .extend(index.columns.first().map(|column| column.name.clone()));
        }
        for index in before
            .indexes
            .iter()
            .filter(|index| self.change.changes(TableChange::DropIndex, &index.name))
        {
            self.key_columns
                .extend(index.columns.first().map(|column| column.name.clone()));
        }
        self.clauses.extend(
            dropped
                .iter()
                .map(|name| format!("DROP INDEX {}", quote_ident(name))),
        );
        for (from, to) in renamed {
            self.clauses.push(format!(
                "RENAME INDEX {} TO {}",
                quote_ident(from),
                quote_ident(to)
            ));
        }
        Ok(())
    }

    fn alter_primary_key(&mut self) {
        let clause = |table: &TableSchema| {
            let lines = definition_lines(table.native_ddl.as_deref().unwrap_or_default());
            let columns = quote_idents(table.primary_key.iter().map(String::as_str));
            match lines.iter().find(|line| line.starts_with("  PRIMARY KEY ")) {
                _ if columns.is_empty() => None,
                Some(line) => Some(line.trim().trim_end_matches(',').to_owned()),
                None => Some(format!("PRIMARY KEY ({columns})")),
            }
        };
        let (current, planned) = (clause(self.existing), clause(&self.change.after.target));
        let is_done = current == planned
            && self.pending.dropped.is_empty()
            && self.pending.renamed.is_empty();
        if self.change.has(&TableChange::PrimaryKey) && !is_done {
            self.key_columns.extend(self.existing.primary_key.clone());
            self.clauses
                .extend(current.map(|_| "DROP PRIMARY KEY".to_owned()));
            self.clauses.extend(planned.map(|key| format!("ADD {key}")));
        }
    }

    /// Drops and adds table constraints. MariaDB's column constraints are part of their columns.
    fn alter_checks(&mut self) -> Result<()> {
        let (before, after) = (&self.change.before.target, &self.change.after.target);
        let is_inline = |table: &TableSchema, check: &CheckConstraint| {
            check.name.is_empty()
                && table
                    .columns
                    .iter()
                    .any(|column| ColumnDefinition::new(table, column).has_check(&check.expression))
        };
        let mut existing = self.existing.checks.clone();
        existing.retain(|check| !check.name.is_empty());
        let (keyword, mut renewed) = (
            if self.server.mariadb {
                "CONSTRAINT"
            } else {
                "CHECK"
            },
            Vec::new(),
        );
        for check in before
            .checks
            .iter()
            .filter(|check| !is_inline(before, check))
        {
            let is_dropped = self.change.has(&TableChange::DropCheck(check.clone()));
            // MySQL cannot rename a column that a constraint uses.
            let expression = self.with_new_names(&check.expression);
            if !is_dropped && (self.server.mariadb || expression == check.expression) {
                continue;
            }
            let name = match matching_checks(Engine::Mysql, before, check, &existing)[..] {
                [] => continue,
                [found] => found.name.clone(),
                _ => {
                    return Err(self.change.blocked(&format!(
                        "several constraints resemble CHECK ({})",
                        check.expression
                    )));
                }
            };
            self.clauses
                .push(format!("DROP {keyword} {}", quote_ident(&name)));
            existing.retain(|other| other.name != name);
            renewed.extend((!is_dropped).then_some(CheckConstraint { name, expression }));
        }
        if let Some(check) = existing
            .iter()
            .find(|check| self.uses_dropped_column(&check.expression))
        {
            return Err(self
                .change
                .blocked(&format!("constraint {} uses a dropped column", check.name)));
        }
        let added = after.checks.iter().filter(|check| {
            self.change.has(&TableChange::AddCheck((*check).clone()))
                && !is_inline(after, check)
                && added_check(Engine::Mysql, self.change, check, &existing).is_none()
        });
        renewed.extend(added.cloned());
        self.clauses.extend(
            renewed
                .iter()
                .map(|check| format!("ADD {}", check.clause(quote_ident))),
        );
        Ok(())
    }

    fn with_new_names(&self, sql: &str) -> String {
        let mut renamed = String::new();
        for token in Engine::Mysql.syntax().tokens(sql) {
            if token.text.starts_with('`') {
                renamed += &quote_ident(self.pending.new_name(&token.value()));
            } else {
                renamed += token.text;
            }
        }
        renamed
    }
}

/// Returns whether the server may have created `index` for a foreign key on `columns`.
pub(crate) fn is_key_index(index: &Index, columns: &[String]) -> bool {
    !index.unique && index.columns.iter().map(|column| &column.name).eq(columns)
}
