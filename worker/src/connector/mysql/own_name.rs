//! Definitions that name the database they are in: at the target it may have another name, and the source's may
//! be at the same server.

use common::schema::Engine;
use common::sql::lexer::{Syntax, TokenKind};

use super::quote::ident;

/// Stands before a name of a view's own database until it is known what that is called at the target. Whoever doesn't
/// know of it reads a comment.
const HERE: &str = "/* this database */";

/// A name with its parts as they are quoted, and the text between the last one and it. The last piece has no name.
struct Piece<'a> {
    before: &'a str,
    parts: Vec<&'a str>,
    /// It stands where a query names its tables.
    is_table: bool,
}

/// A table's definition, or a column's default, without its own database, which MariaDB writes before each sequence.
pub fn without(definition: &str, database: &str) -> String {
    replaced(definition, database, "")
}

/// A view's definition with [`HERE`] in place of its own database. The server names it in a view over several
/// databases, before functions that were typed with it, and MariaDB before columns of tables that the view's definer
/// may not read. Without any name another database's table might be meant, or a function of the server's own.
pub fn left_open(view: &str, database: &str) -> String {
    replaced(view, database, HERE)
}

/// What was [`left_open`], in `database`.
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
    // Where it isn't named before tables, a column has its name only if the definer may not read that.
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
            // Else it is a table's column.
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

/// What these functions of MariaDB are given first is no column.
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

/// Follows the words between names.
#[derive(Default)]
struct Reader {
    /// The parentheses that are open: whether each holds a query. `extract(year from …)` is none.
    queries: Vec<bool>,
    /// A name would be a table's here.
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
            // Joined tables may stand in some.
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

/// A trigger's definition without the database before its name and its table's, which MariaDB keeps as they were
/// typed: a trigger is always where its table is.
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
            // The table's name, and the body.
            break;
        } else {
            short.push_str(word);
            (rest, last) = (after, word);
        }
    }
    short + rest
}

/// Whether the body of a routine, trigger or event, which is kept as it was typed, names a table or routine with this
/// database.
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
            // As MariaDB prints columns that the definer may not read; `a` is a table, too.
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
