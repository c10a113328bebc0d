//! Truncates or omits table and column comments according to what the target supports.

use crate::engine::{CommentSupport, MappingDiagnostics};
use crate::schema::{Engine, Omission, TableSchema};

/// Maximum number of tables listed in a note.
const NAMED_MAX: usize = 5;

pub(crate) fn map_comments(
    tables: &mut [TableSchema],
    to: Engine,
    mapping: &mut MappingDiagnostics,
) {
    match to.facts().comments {
        CommentSupport::Any => {}
        CommentSupport::UpTo(of_table, of_column) => {
            for table in tables {
                let name = table.full_name();
                let mut truncate = |what: String, comment: &mut String, max: usize| {
                    if comment.chars().count() > max {
                        *comment = comment.chars().take(max).collect();
                        let note = format!("{what}: the comment is truncated to {max} characters");
                        mapping.notes.push(note);
                    }
                };
                truncate(name.clone(), &mut table.comment, of_table);
                for column in &mut table.columns {
                    let what = format!("{name}.{}", column.name);
                    truncate(what, &mut column.comment, of_column);
                }
            }
        }
        CommentSupport::None => {
            let mut named = Vec::new();
            for table in tables {
                let mut columns = table.columns.iter();
                if !table.comment.is_empty() || columns.any(|column| !column.comment.is_empty()) {
                    named.push(table.full_name());
                    mapping.omissions.push(omitted_comments(table, to.title()));
                }
                table.comment.clear();
                for column in &mut table.columns {
                    column.comment.clear();
                }
            }
            let more = named.len().saturating_sub(NAMED_MAX);
            named.truncate(NAMED_MAX);
            let more = match more {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            if !named.is_empty() {
                mapping.notes.push(format!(
                    "{} does not support comments: the comments on {}{more} are not migrated",
                    to.title(),
                    named.join(", ")
                ));
            }
        }
    }
}

fn omitted_comments(table: &TableSchema, engine: &str) -> Omission {
    let columns = table
        .columns
        .iter()
        .map(|column| (&column.name, &column.comment));
    let all = [(&table.name, &table.comment)]
        .into_iter()
        .chain(columns)
        .filter(|(_, comment)| !comment.is_empty());
    let text = String::from_iter(all.map(|(name, comment)| format!("{name}: {comment}\n")));
    let reason = format!("{engine} does not support comments");
    Omission::new("comments on table", &table.full_name(), &text, reason)
}
