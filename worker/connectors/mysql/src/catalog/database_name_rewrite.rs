//! Rewrites references to the source database in table, view and trigger definitions. The target
//! database may have a different name, and the source database may exist on the same server.

use common::schema::Engine;
use common::sql::lexer::{Syntax, TokenKind};

use crate::connection::quote::quote_ident;

/// A placeholder for a view's own database until the target's name is known. It is an SQL comment,
/// so it is harmless if not replaced.
const DATABASE_PLACEHOLDER: &str = "/* this database */";

/// A dotted name, split into its quoted parts, and the SQL text that precedes it. The last segment
/// of a statement has no name.
struct NameSegment<'a> {
    before: &'a str,
    parts: Vec<&'a str>,
    /// Whether the name is in a table position, such as after `FROM` or `JOIN`.
    is_table: bool,
}

/// Removes the qualifier `database` from a table definition or column default. MariaDB adds it to
/// every sequence name.
pub(crate) fn strip_database(definition: &str, database: &str) -> String {
    replace_qualifier(definition, database, "")
}

/// Replaces a view's references to its own database with [`DATABASE_PLACEHOLDER`]. Simply removing
/// them could select another database's table or a built-in function.
///
/// The server prints the qualifier in cross-database views and for functions that were written with
/// it. MariaDB also prints it for columns that the definer cannot read.
pub(crate) fn insert_placeholder(view: &str, database: &str) -> String {
    replace_qualifier(view, database, DATABASE_PLACEHOLDER)
}

/// Replaces the placeholders from [`insert_placeholder`] with `database`.
pub(crate) fn fill_placeholder(definition: &str, database: &str) -> String {
    if !definition.contains(DATABASE_PLACEHOLDER) {
        return definition.to_owned();
    }
    let quoted = quote_ident(database);
    let mut result = String::with_capacity(definition.len());
    for segment in split_segments(definition) {
        match segment.before.strip_suffix(DATABASE_PLACEHOLDER) {
            Some(before) => result.extend([before, quoted.as_str(), "."]),
            None => result.push_str(segment.before),
        }
        result.push_str(&segment.parts.join("."));
    }
    result
}

/// Returns the quoted names of the tables in other databases that a view from [`insert_placeholder`]
/// reads.
pub(crate) fn external_tables(view: &str) -> Vec<String> {
    let segments = split_segments(view).into_iter();
    let tables = segments.filter(|segment| segment.is_table && segment.parts.len() == 2);
    tables.map(|segment| segment.parts.join(".")).collect()
}

fn replace_qualifier(definition: &str, database: &str, replacement: &str) -> String {
    let quoted = quote_ident(database);
    if !definition.contains(&quoted) {
        return definition.to_owned();
    }
    let segments = split_segments(definition);
    let is_own = |segment: &NameSegment<'_>| segment.parts.first() == Some(&quoted.as_str());
    let is_own_table =
        |segment: &NameSegment<'_>| segment.is_table && segment.parts.len() == 2 && is_own(segment);
    // If no table is qualified, a column is qualified only because the definer cannot read it, so
    // drop the qualifier.
    let column_qualifier = if segments.iter().any(is_own_table) {
        replacement
    } else {
        ""
    };
    let mut result = String::with_capacity(definition.len());
    for (at, segment) in segments.iter().enumerate() {
        result.push_str(segment.before);
        let qualifier = match segment.parts.len() {
            3 => Some(column_qualifier),
            // Any other two-part name is `table.column`.
            2 => (segment.is_table || is_call(segments.get(at + 1)) || is_sequence(segment))
                .then_some(replacement),
            _ => None,
        };
        let qualifier = qualifier.filter(|_| is_own(segment));
        result.push_str(qualifier.unwrap_or_default());
        result.push_str(&segment.parts[usize::from(qualifier.is_some())..].join("."));
    }
    result
}

fn is_call(next: Option<&NameSegment<'_>>) -> bool {
    next.is_some_and(|next| next.before.starts_with('('))
}

/// Returns whether the name is the sequence argument of MariaDB's `nextval`, `lastval` or `setval`.
fn is_sequence(segment: &NameSegment<'_>) -> bool {
    let mut functions = ["nextval(", "lastval(", "setval("].into_iter();
    functions.any(|function| segment.before.ends_with(function))
}

fn split_segments(view: &str) -> Vec<NameSegment<'_>> {
    let mut segments = Vec::new();
    let mut reader = TablePositionTracker::default();
    let mut tokens = Engine::Mysql
        .syntax()
        .tokens(view)
        .filter(|token| token.kind != TokenKind::Whitespace);
    let mut begin = 0;
    while let Some(token) = tokens.next() {
        if token.kind != TokenKind::QuotedIdentifier {
            reader.is_table = reader.is_before_table(&token.text.to_ascii_lowercase());
            continue;
        }
        let (mut parts, mut end) = (vec![token.text], token.end());
        while view[end..].starts_with(".`")
            && let Some(part) = tokens.nth(1)
        {
            parts.push(part.text);
            end = part.end();
        }
        segments.push(NameSegment {
            before: &view[begin..token.start],
            parts,
            is_table: std::mem::take(&mut reader.is_table),
        });
        begin = end;
    }
    segments.push(NameSegment {
        before: &view[begin..],
        parts: Vec::new(),
        is_table: false,
    });
    segments
}

/// A scanner that tracks keywords between quoted names to recognize table positions.
#[derive(Default)]
struct TablePositionTracker {
    /// For each open parenthesis, whether it encloses a query. This distinguishes a `FROM` clause
    /// from `extract(year from …)`.
    queries: Vec<bool>,
    /// Whether the next name is a table name.
    is_table: bool,
}

impl TablePositionTracker {
    fn is_before_table(&mut self, word: &str) -> bool {
        match word {
            "select" => {
                self.queries.pop();
                self.queries.push(true);
                false
            }
            // Joined tables may be parenthesized.
            "(" => {
                self.queries.push(false);
                self.is_table
            }
            ")" => {
                self.queries.pop();
                false
            }
            "from" => self.queries.last() == Some(&true),
            "join" | "straight_join" => true,
            _ => false,
        }
    }
}

/// Removes database qualifiers from the trigger name and table name in a trigger definition.
/// MariaDB preserves them as written, but a trigger is always in its table's database.
pub(crate) fn unqualify_trigger(trigger: &str) -> String {
    // Before the trigger body, double quotes can only enclose identifiers (ANSI_QUOTES).
    let syntax = Syntax {
        double_quoted_strings: false,
        ..Engine::Mysql.syntax()
    };
    let mut short = String::with_capacity(trigger.len());
    let (mut rest, mut last) = (trigger, "");
    while !rest.is_empty() {
        let (word, after) = syntax.split_first(rest);
        let follows = |lead: &str| last.eq_ignore_ascii_case(lead);
        let is_name = follows("trigger") || follows("exists") || follows("on");
        if word.trim().is_empty() {
            short.push_str(word);
            rest = after;
        } else if let Some(own) = after.strip_prefix('.').filter(|_| is_name) {
            rest = own;
        } else if follows("on") {
            // The table name and the body remain unchanged.
            break;
        } else {
            short.push_str(word);
            (rest, last) = (after, word);
        }
    }
    short + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrites_view_references_to_the_target_database() {
        for (view, expected) in [
            // MariaDB's form for columns that the definer cannot read. `a` is also a table name.
            (
                "select `a`.`a`.`id` AS `x`,`a`.`id`,'`a`.`t`.`c`' from (`a` join `b`.`t`) where `b`.`t`.`a` > 'é'",
                "select `a`.`id` AS `x`,`a`.`id`,'`a`.`t`.`c`' from (`a` join `b`.`t`) where `b`.`t`.`a` > 'é'",
            ),
            (
                "select `o`.`id` AS `id`,`a`.`concat`(`a`.`u`.`n`) AS `n` from ((`a`.`t` `o` join `b`.`c` \
                 on(`b`.`c`.`id` = `o`.`id`)) left join `a`.`u` on(1))",
                "select `o`.`id` AS `id`,`new`.`concat`(`new`.`u`.`n`) AS `n` from ((`new`.`t` `o` join `b`.`c` \
                 on(`b`.`c`.`id` = `o`.`id`)) left join `new`.`u` on(1))",
            ),
            (
                "select extract(year from `a`.`d`) from `a`",
                "select extract(year from `a`.`d`) from `a`",
            ),
            (
                "select `a`.`t`.`id` AS `id` from `a`.`t` PARTITION (`a`) union all select `t`.`id` AS `id` from \
                 `b`.`t` FOR SYSTEM_TIME ALL `t` join `a`.`t` PARTITION (`p`) `u`",
                "select `new`.`t`.`id` AS `id` from `new`.`t` PARTITION (`a`) union all select `t`.`id` AS `id` from \
                 `b`.`t` FOR SYSTEM_TIME ALL `t` join `new`.`t` PARTITION (`p`) `u`",
            ),
        ] {
            let template = insert_placeholder(view, "a");
            assert_eq!(fill_placeholder(&template, "new"), expected);
            assert_eq!(insert_placeholder(expected, "new"), template);
        }
    }

    #[test]
    fn strips_database_from_sequence_defaults() {
        let column = "`id` bigint(20) DEFAULT nextval(`a`.`s`) COMMENT 'nextval(`a`.`s`)'";
        let short = "`id` bigint(20) DEFAULT nextval(`s`) COMMENT 'nextval(`a`.`s`)'";
        assert_eq!(strip_database(column, "a"), short);
    }

    #[test]
    fn strips_database_from_trigger_and_table_names() {
        for (typed, short) in [
            (
                "CREATE DEFINER=`on`@`%` TRIGGER `a`.`t.x` BEFORE INSERT ON a.t FOR EACH ROW call a.f(1)",
                "CREATE DEFINER=`on`@`%` TRIGGER `t.x` BEFORE INSERT ON t FOR EACH ROW call a.f(1)",
            ),
            (
                "CREATE TRIGGER if not exists a.x after update\non `t` for each row set @a = new.b",
                "CREATE TRIGGER if not exists x after update\non `t` for each row set @a = new.b",
            ),
        ] {
            assert_eq!(unqualify_trigger(typed), short);
        }
    }
}
