//! Records the tables that a session's statements name, because the server does not tell an
//! unprivileged account which metadata locks the session holds.

use connector_base::shared::lock_yield::SessionWatch;

/// Reports the start of `sql`, and the tables that it names with their database.
pub(crate) fn watch_statement(watch: &SessionWatch, sql: &str) {
    watch.set_active();
    named_tables(sql).for_each(|name| watch.add_table(name));
    let writes = ["LOAD DATA ", "INSERT INTO ", "UPDATE `", "DELETE "];
    if writes.iter().any(|verb| sql.contains(verb)) {
        watch.set_writing();
    }
}

/// A match inside a literal only causes a needless probe, because it is a well-formed name.
fn named_tables(sql: &str) -> impl Iterator<Item = &str> {
    sql.match_indices('`').filter_map(|(at, _)| {
        let (before, rest) = sql.split_at(at);
        let keywords = ["FROM ", "JOIN ", "INTO ", "UPDATE ", "TABLE "];
        keywords.iter().find(|word| before.ends_with(**word))?;
        let (database, table) = split_name(rest)?;
        Some(&rest[..database.len() + 1 + table.len()])
    })
}

/// Returns the quoted database and table with which `text` starts.
fn split_name(text: &str) -> Option<(&str, &str)> {
    let (database, rest) = split_identifier(text)?;
    Some((database, split_identifier(rest.strip_prefix('.')?)?.0))
}

fn split_identifier(text: &str) -> Option<(&str, &str)> {
    let mut rest = text.strip_prefix('`')?.split_once('`')?.1;
    while let Some(escaped) = rest.strip_prefix('`') {
        rest = escaped.split_once('`')?.1;
    }
    Some(text.split_at(text.len() - rest.len()))
}

/// Converts a quoted name to the table's name in a job.
pub(super) fn full_name(quoted: &str, default_database: &str) -> Option<String> {
    let (database, table) = split_name(quoted)?;
    let [database, table] =
        [database, table].map(|name| name[1..name.len() - 1].replace("``", "`"));
    Some(if database == default_database {
        table
    } else {
        format!("{database}.{table}")
    })
}

/// Returns whether another program's statement contains the name of the table `quoted`.
pub(crate) fn mentions_table(sql: &str, default_database: &str, quoted: &str) -> bool {
    let Some(name) = full_name(quoted, default_database) else {
        return false;
    };
    let (sql, is_word) = (sql.replace('`', ""), |c: char| {
        c.is_alphanumeric() || c == '_'
    });
    sql.match_indices(name.as_str()).any(|(at, _)| {
        !sql[..at].ends_with(is_word) && !sql[at + name.len()..].starts_with(is_word)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_table_names_are_found() {
        let sql = "SELECT `t`.`c` FROM `d`.`a``b` JOIN `e`.`f` ON 'FROM `x`; ' = 'INTO `y`.`z'";
        let names = Vec::from_iter(named_tables(sql).filter_map(|name| full_name(name, "d")));
        assert_eq!(names, ["a`b", "e.f"]);
        assert!(mentions_table("UPDATE t SET v = 1", "d", "`d`.`t`"));
        assert!(mentions_table("TRUNCATE `d`.t", "e", "`d`.`t`"));
        assert!(!mentions_table("TRUNCATE t", "e", "`d`.`t`"));
        assert!(!mentions_table("truncate t2", "d", "`d`.`t`"));
    }
}
