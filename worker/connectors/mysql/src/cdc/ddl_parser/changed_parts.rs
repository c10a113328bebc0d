//! Lists the parts of definitions that a statement changes, including those that replication ignores.
//! A point-in-time restore composes the definitions of a moment from them.

use std::ops::Range;

use common::archive::ddl_log::DefinitionPart as Part;

use super::alter_table::{AlterClause, ColumnChange, REASON_PRIMARY_KEY};
use super::{DdlParser, TableName, TableOperation};

/// The kind of an object in lower case, its name, and the changed part.
pub(crate) type ChangedPart = (String, TableName, Part);

pub(crate) const TABLE_KIND: &str = "table";

impl DdlParser<'_> {
    /// Returns the changes in the order of execution. `operations` are those of the statement.
    pub(crate) fn changed_parts(&self, operations: &[TableOperation]) -> Option<Vec<ChangedPart>> {
        let words = self.tokens;
        let (start, kind_at, name) = self.parse_header()?;
        let (verb, mut kind) = (words.keyword(start), words.keyword(kind_at).to_lowercase());
        let has_modifier = |word: &str| words.find(start..kind_at, word).is_some();
        let mut changes: Vec<(TableName, Part)> = Vec::new();
        match (verb.as_str(), kind.as_str()) {
            _ if has_modifier("TEMPORARY") => {}
            (_, "index") => {
                let table = operations.first()?.tables().next()?;
                let open = (name..words.len()).find(|at| words.is_symbol(*at, '('));
                let columns = open.map(|at| self.key_columns(at..words.len()));
                let parts = [vec![self.key_at(name)], columns.unwrap_or_default()];
                changes.extend(parts.concat().into_iter().map(|part| (table.clone(), part)));
            }
            ("CREATE", _) => {
                let object = self.table_at(name)?;
                changes.extend(has_modifier("REPLACE").then(|| (object.clone(), Part::Dropped)));
                changes.push((object, Part::Created));
            }
            ("ALTER", "table") => {
                let (table, (clauses, _)) = (self.table_at(name)?, self.split_clauses(name)?);
                let parts = clauses
                    .into_iter()
                    .flat_map(|clause| self.keys_and_options(clause));
                changes.extend(parts.map(|part| (table.clone(), part)));
            }
            (_, "table" | "tables") => {}
            ("DROP", _) => {
                for item in self.split_list(name..words.len()) {
                    changes.push((self.table_at(item.start)?, Part::Dropped));
                }
            }
            _ => {
                changes.push((self.table_at(name)?, Part::Other));
                // The body of an event follows its new name.
                let body = words.find(name..words.len(), "DO").unwrap_or(words.len());
                if let Some(at) = words.find(name..body, "RENAME") {
                    changes.push((self.table_at(name)?, Part::Dropped));
                    changes.push((self.table_at(at + 2)?, Part::Created));
                }
            }
        }
        changes.extend(operations.iter().flat_map(operation_parts));
        match kind.as_str() {
            "table" | "tables" | "index" => kind = TABLE_KIND.to_owned(),
            "package" if words.is_keyword(kind_at + 1, "BODY") => kind.push_str(" body"),
            "view" | "trigger" | "procedure" | "function" | "package" | "event" | "sequence"
            | "library" => {}
            _ => return None,
        }
        let with_kind = |(object, part): (TableName, Part)| (kind.clone(), object, part);
        Some(changes.into_iter().map(with_kind).collect())
    }

    fn key_at(&self, at: usize) -> Part {
        let name = self.name_at(self.skip_if_exists(at));
        name.map_or(Part::Unknown, Part::Key)
    }

    /// Returns what a clause of `ALTER TABLE` changes besides columns and rows.
    fn keys_and_options(&self, clause: Range<usize>) -> Vec<Part> {
        let (words, at) = (self.tokens, clause.start);
        match (&*words.keyword(at), &*words.keyword(at + 1)) {
            ("DROP", "FOREIGN") => vec![self.key_at(at + 3)],
            ("DROP" | "ALTER", "INDEX" | "KEY" | "CHECK" | "CONSTRAINT") => {
                vec![self.key_at(at + 2)]
            }
            ("RENAME", "INDEX" | "KEY") => vec![self.key_at(at + 2), self.key_at(clause.end - 1)],
            ("DROP" | "ALTER" | "RENAME" | "FORCE" | "ORDER", _) | (_, "KEYS" | "PARTITION") => {
                Vec::new()
            }
            ("ADD" | "CHANGE" | "MODIFY", _) => self.added_keys(clause),
            ("ALGORITHM" | "LOCK" | "AUTO_INCREMENT", _) if clause.len() <= 3 => Vec::new(),
            _ => vec![Part::Other],
        }
    }

    /// Returns the indexes and constraints that a clause defines, alone or as column attributes.
    fn added_keys(&self, clause: Range<usize>) -> Vec<Part> {
        const KEY_WORDS: [&str; 9] = [
            "CONSTRAINT",
            "UNIQUE",
            "FULLTEXT",
            "SPATIAL",
            "FOREIGN",
            "INDEX",
            "KEY",
            "CHECK",
            "REFERENCES",
        ];
        let words = self.tokens;
        let is_key_word = |at: &usize| KEY_WORDS.contains(&words.keyword(*at).as_str());
        let mut parts = Vec::new();
        for at in clause.clone().filter(is_key_word) {
            let name = self.skip_if_exists(at + 1);
            let is_named = is_key_word(&(clause.start + 1))
                && !words.is_keyword(at, "REFERENCES")
                && !words.is_keyword(name, "USING")
                && !is_key_word(&name);
            parts.extend(self.name_at(name).filter(|_| is_named).map(Part::Key));
        }
        // A foreign key may add an index.
        if words.find(clause.clone(), "REFERENCES").is_some()
            || (parts.is_empty() && clause.clone().any(|at| is_key_word(&at)))
        {
            parts.push(Part::AddedKey);
        }
        if !parts.is_empty() {
            parts.extend(self.key_columns(clause));
        }
        parts
    }

    /// Returns every word that may name a column of a key that `part` defines.
    fn key_columns(&self, part: Range<usize>) -> Vec<Part> {
        let end = self
            .tokens
            .find(part.clone(), "REFERENCES")
            .unwrap_or(part.end);
        let names = (part.start..end).filter_map(|at| self.name_at(at));
        names.map(Part::KeyColumn).collect()
    }
}

fn operation_parts(operation: &TableOperation) -> Vec<(TableName, Part)> {
    match operation {
        TableOperation::Create(table) => vec![(table.clone(), Part::Created)],
        TableOperation::Drop(table) => vec![(table.clone(), Part::Dropped)],
        TableOperation::Rename(from, to) => {
            vec![(from.clone(), Part::Dropped), (to.clone(), Part::Created)]
        }
        TableOperation::Alter(table, clauses) => {
            let parts = clauses.iter().flat_map(clause_parts);
            parts.map(|part| (table.clone(), part)).collect()
        }
        TableOperation::DropDatabase(_) => Vec::new(),
    }
}

fn clause_parts(clause: &AlterClause) -> Vec<Part> {
    let column = |name: &str| Part::Column(name.to_owned());
    match clause {
        AlterClause::AddColumn {
            definition: Some(added),
            ..
        } => {
            let mut parts = vec![column(&added.column.name)];
            parts.extend(added.placement.is_some().then_some(Part::ColumnPosition));
            parts
        }
        AlterClause::ChangeColumn { name, change, .. } => match change {
            ColumnChange::Drop => vec![column(name)],
            ColumnChange::Rename(to) => vec![column(name), column(to)],
            ColumnChange::Redefine(new) if new.placement.is_some() => vec![Part::Unknown],
            ColumnChange::Redefine(new) => vec![column(name), column(&new.column.name)],
        },
        AlterClause::ColumnDefault(name) => vec![column(name)],
        AlterClause::DropKey(_) | AlterClause::AddCascade | AlterClause::Metadata => Vec::new(),
        AlterClause::Repartition(_) => vec![Part::Other],
        AlterClause::AddColumn { .. }
        | AlterClause::DefaultCharset(_)
        | AlterClause::UnloggedRows(REASON_PRIMARY_KEY)
        | AlterClause::Unknown => vec![Part::Unknown],
        AlterClause::DropPartitions(_) | AlterClause::UnloggedRows(_) => {
            vec![Part::Rows, Part::Other]
        }
    }
}
