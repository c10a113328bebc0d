//! Rewrites references to the source database in table, view and trigger definitions. The target
//! database may have a different name, and the source database may exist on the same server.

use common::schema::Engine;
use common::sql::lexer::{Syntax, TokenKind};

use super::quote::ident;

/// A placeholder for a view's own database until the target's name is known. It is an SQL comment,
/// so it is harmless if not replaced.
const HERE: &str = "/* this database */";

/// A dotted name, split into its quoted parts, and the SQL text that precedes it. The last segment
/// of a statement has no name.
struct Piece<'a> {
    before: &'a str,
    parts: Vec<&'a str>,
    /// Whether the name is in a table position, such as after `FROM` or `JOIN`.
    is_table: bool,
}

/// Removes the qualifier `database` from a table definition or column default. MariaDB adds it to
/// every sequence name.
pub fn without(definition: &str, database: &str) -> String {
    replaced(definition, database, "")
}

/// Replaces a view's references to its own database with [`HERE`]. Simply removing them could
/// select another database's table or a built-in function.
///
/// The server prints the qualifier in cross-database views and for functions that were written with
/// it. MariaDB also prints it for columns that the definer cannot read.
pub fn left_open(view: &str, database: &str) -> String {
    replaced(view, database, HERE)
}

/// Replaces the placeholders from [`left_open`] with `database`.
pub fn filled(definition: &str, database: &str) -> String {
    if !definition.contains(HERE) {
        return definition.to_owned();
    }
    let own = ident(database);
    let mut whole = String::with_capacity(definition.len());
    for piece in pieces(definition) {
        match piece.before.strip_suffix(HERE) {
            Some(before) => whole.extend([before, own.as_str(), "."]),
            None => whole.push_str(piece.before),
        }
        whole.push_str(&piece.parts.join("."));
    }
    whole
}

fn replaced(definition: &str, database: &str, by: &str) -> String {
    let own = ident(database);
    if !definition.contains(&own) {
        return definition.to_owned();
    }
    let pieces = pieces(definition);
    let is_own = |piece: &Piece<'_>| piece.parts.first() == Some(&own.as_str());
    let is_own_table =
        |piece: &Piece<'_>| piece.is_table && piece.parts.len() == 2 && is_own(piece);
    // If no table is qualified, a column is qualified only because the definer cannot read it, so
    // drop the qualifier.
    let of_column = if pieces.iter().any(is_own_table) {
        by
    } else {
        ""
    };
    let mut open = String::with_capacity(definition.len());
    for (at, piece) in pieces.iter().enumerate() {
        open.push_str(piece.before);
        let in_place = match piece.parts.len() {
            3 => Some(of_column),
            // Any other two-part name is `table.column`.
            2 => {
                (piece.is_table || is_call(pieces.get(at + 1)) || is_sequence(piece)).then_some(by)
            }
            _ => None,
        };
        let in_place = in_place.filter(|_| is_own(piece));
        open.push_str(in_place.unwrap_or_default());
        open.push_str(&piece.parts[usize::from(in_place.is_some())..].join("."));
    }
    open
}

fn is_call(next: Option<&Piece<'_>>) -> bool {
    next.is_some_and(|next| next.before.starts_with('('))
}

/// Returns whether the name is the sequence argument of MariaDB's `nextval`, `lastval` or `setval`.
fn is_sequence(piece: &Piece<'_>) -> bool {
    let mut functions = ["nextval(", "lastval(", "setval("].into_iter();
    functions.any(|function| piece.before.ends_with(function))
}

fn pieces(view: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    let mut reader = Reader::default();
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
        pieces.push(Piece {
            before: &view[begin..token.start],
            parts,
            is_table: std::mem::take(&mut reader.is_table),
        });
        begin = end;
    }
    pieces.push(Piece {
        before: &view[begin..],
        parts: Vec::new(),
        is_table: false,
    });
    pieces
}

/// A scanner that tracks keywords between quoted names to recognize table positions.
#[derive(Default)]
struct Reader {
    /// For each open parenthesis, whether it encloses a query. This distinguishes a `FROM` clause
    /// from `extract(year from …)`.
    queries: Vec<bool>,
    /// Whether the next name is a table name.
    is_table: bool,
}

impl Reader {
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
pub fn without_home(trigger: &str) -> String {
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

/// Returns whether the body of a routine, trigger or event qualifies a table or routine with
/// `database`.
pub fn is_in(body: &str, database: &str) -> bool {
    let (quoted, in_ansi) = (ident(database), format!("\"{database}\""));
    let is_it = |word: &str| {
        let name = word.split_once('.').map(|(name, _)| name);
        name.is_some_and(|name| [database, quoted.as_str(), in_ansi.as_str()].contains(&name))
    };
    let leads = ["from", "join", "into", "update", "call", "table"];
    let mut words = body.split(|c: char| c.is_whitespace() || "(),;".contains(c));
    let mut last = "";
    words.any(|word| {
        let found = is_it(word) && leads.iter().any(|lead| lead.eq_ignore_ascii_case(last));
        if !word.is_empty() {
            last = word;
        }
        found
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_is_about_the_database_that_it_is_made_in() {
        for (view, there) in [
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
            let open = left_open(view, "a");
            assert_eq!(filled(&open, "new"), there);
            assert_eq!(left_open(there, "new"), open);
        }
    }

    #[test]
    fn a_table_counts_by_the_sequence_beside_it() {
        let column = "`id` bigint(20) DEFAULT nextval(`a`.`s`) COMMENT 'nextval(`a`.`s`)'";
        let short = "`id` bigint(20) DEFAULT nextval(`s`) COMMENT 'nextval(`a`.`s`)'";
        assert_eq!(without(column, "a"), short);
    }

    #[test]
    fn a_trigger_is_where_its_table_is() {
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
            assert_eq!(without_home(typed), short);
        }
    }

    #[test]
    fn a_body_that_names_its_database_is_known() {
        assert!(is_in("BEGIN insert  INTO `a`.log values (a.b); END", "a"));
        assert!(is_in("BEGIN call a.f(1); delete from \"a\".log; END", "a"));
        assert!(!is_in("select a.id from b.t a where a.id = 1", "a"));
    }
}
