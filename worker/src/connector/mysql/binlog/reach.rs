//! Finds the tables that a statement may write to indirectly, through triggers, stored routines and
//! foreign key cascades. Statement-based logging records only the top-level statement.
//!
//! The analysis is conservative: every table and function named in a program body counts as used.

use std::collections::BTreeSet;

use common::id::TableNo;

use super::ddl::{Names, Written};
use super::facts::unusable;
use super::words::{Dialect, Words};
use crate::connector::mysql::grants::{Grants, needs};
use crate::connector::mysql::session::{Duty, Host, Session};
use crate::connector::mysql::visibility::all_routines;
use crate::connector::{Probed, Result, Role};

/// The system database, whose tables cannot have triggers.
const SYSTEM: &str = "mysql";

/// The server's current triggers, routines and cascading foreign keys, with the objects that each
/// one uses.
#[derive(Debug)]
pub struct Programs {
    programs: Vec<Program>,
    /// The `GRANT` needed to see all triggers and routines, if some may be hidden.
    hidden: Option<String>,
}

type Name = (String, String);

#[derive(Debug)]
struct Program {
    /// The table that fires the trigger or cascade, or the name of the routine.
    of: Name,
    /// The objects named in the body, or `None` if the user cannot read the body.
    uses: Option<BTreeSet<Name>>,
}

impl Programs {
    pub async fn of(host: &Host) -> Result<Programs> {
        let mut session = host.open(Role::Source, Duty::Read).await?;
        let sql = "SELECT event_object_schema, event_object_table, trigger_schema, \
                   action_statement, sql_mode FROM information_schema.triggers WHERE trigger_name NOT \
                   LIKE 'sterna\\_guard\\_%' UNION ALL SELECT \
                   routine_schema, routine_name, routine_schema, routine_definition, sql_mode \
                   FROM information_schema.routines WHERE routine_schema NOT IN ('sys', 'mysql')";
        let mariadb = session.facts.mariadb;
        let mut programs = Vec::new();
        for row in session.rows(sql).await? {
            let cell = |at: usize| row.get(at).cloned().flatten();
            let whole = |at: usize| cell(at).unwrap_or_default();
            let modes = whole(4);
            let dialect = Dialect {
                ansi_quotes: modes.contains("ANSI_QUOTES"),
                plain_backslash: modes.contains("NO_BACKSLASH_ESCAPES"),
                mariadb,
            };
            programs.push(Program {
                of: folded(&whole(0), &whole(1)),
                uses: cell(3).map(|body| used(&body, &whole(2), dialect)),
            });
        }
        programs.extend(cascades(&mut session).await?);
        let grants = Grants::current(&mut session).await?;
        let hidden = if grants.on_server("TRIGGER") {
            match all_routines(&mut session, &grants).await? {
                Probed::Known(()) => None,
                Probed::Unknown(unknown) => Some(unknown.fix),
            }
        } else {
            Some(needs(&mut session, "triggers", "TRIGGER ON *.*").await?.fix)
        };
        Ok(Programs { programs, hidden })
    }

    /// Returns the job tables that a statement may have written to, directly or indirectly.
    pub fn reached(&self, names: &Names, written: &Written) -> Result<Vec<TableNo>> {
        let Some(to) = &written.to else {
            return Ok(names.all());
        };
        let ours = |(schema, name): &Name| names.find(schema, name);
        let mut tables: BTreeSet<TableNo> = to.iter().filter_map(ours).collect();
        let mut known: BTreeSet<Name> = BTreeSet::new();
        let begin = to.iter().chain(&written.calls);
        let mut next: Vec<Name> = begin.map(|(schema, name)| folded(schema, name)).collect();
        while let Some(name) = next.pop() {
            for program in self.programs.iter().filter(|program| program.of == name) {
                let Some(uses) = &program.uses else {
                    return Ok(names.all());
                };
                tables.extend(uses.iter().filter_map(|name| names.find_folded(name)));
                next.extend(uses.difference(&known).cloned());
            }
            known.insert(name);
            next.retain(|name| !known.contains(name));
        }
        match &self.hidden {
            Some(grant) if tables.is_empty() && !runs_alone(to, &written.calls) => {
                let what = "the binlog contains a statement instead of the changed rows; it may have \
                     changed the job's tables through a trigger or routine that the user \
                     lacks the privilege to see";
                Err(unusable(what, grant.clone()))
            }
            _ => Ok(tables.into_iter().collect()),
        }
    }
}

/// Reads the cascading foreign keys and models each as a trigger on its referenced table.
async fn cascades(session: &mut Session) -> Result<Vec<Program>> {
    let sql = "SELECT unique_constraint_schema, referenced_table_name, constraint_schema, table_name FROM \
               information_schema.referential_constraints WHERE update_rule NOT IN ('RESTRICT', 'NO ACTION') OR \
               delete_rule NOT IN ('RESTRICT', 'NO ACTION')";
    let program = |row: Vec<Option<String>>| {
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        Program {
            of: folded(&cell(0), &cell(1)),
            uses: Some([folded(&cell(2), &cell(3))].into()),
        }
    };
    Ok(session.rows(sql).await?.into_iter().map(program).collect())
}

/// Returns whether a statement writes only to system tables and calls no functions, so that no
/// hidden program can run. Amazon RDS logs `INSERT INTO mysql.rds_heartbeat2 …` as a statement
/// every few minutes, regardless of `binlog_format`.
fn runs_alone(to: &[Name], calls: &[Name]) -> bool {
    let is_system = |(schema, _): &Name| schema.eq_ignore_ascii_case(SYSTEM);
    // A table name or VALUES before a parenthesis is not a function call.
    let is_call = |(_, name): &Name| {
        let is_table = to.iter().any(|(_, table)| table == name);
        !is_table && !name.eq_ignore_ascii_case("values")
    };
    !to.is_empty() && to.iter().all(is_system) && !calls.iter().any(is_call)
}

/// Converts a name to lower case, because the server may compare names case-insensitively. An extra
/// match is harmless.
fn folded(schema: &str, name: &str) -> Name {
    (schema.to_lowercase(), name.to_lowercase())
}

fn used(body: &str, schema: &str, dialect: Dialect) -> BTreeSet<Name> {
    let words = Words::of(body, dialect);
    let name = |at: usize| {
        let (database, name, _) = words.table(at)?;
        Some(folded(database.unwrap_or(schema), name))
    };
    (0..words.len()).filter_map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::super::ddl::{Meaning, meaning};
    use super::super::statement::Statement;
    use super::*;

    fn program(of: &str, schema: &str, body: &str) -> Program {
        Program {
            of: folded(schema, of),
            uses: Some(used(body, schema, Dialect::default())),
        }
    }

    #[test]
    fn triggers_and_functions_are_followed_as_far_as_they_go() {
        let tables = ["notice", "item"].map(crate::connector::mysql::binlog::ddl::tests::table);
        let names = Names::new(&tables, "shop", false, None);
        let mut programs = Programs {
            programs: vec![
                program("form", "web", "BEGIN SET @n = `count`(new.id); END"),
                program("count", "web", "INSERT INTO shop.notice VALUES (1)"),
                program("notice", "shop", "INSERT INTO item VALUES (1)"),
            ],
            hidden: None,
        };
        let written = |to: &str| Written {
            to: Some(vec![("web".to_owned(), to.to_owned())]),
            calls: Vec::new(),
        };
        let reached = |programs: &Programs, to| programs.reached(&names, &written(to));
        let both = [TableNo(0), TableNo(1)];
        assert_eq!(reached(&programs, "form").expect("seen"), both);
        assert!(reached(&programs, "other").expect("seen").is_empty());
        programs.programs[1].uses = None;
        assert_eq!(reached(&programs, "form").expect("seen"), both);
        programs.hidden = Some("GRANT".to_owned());
        reached(&programs, "other").expect_err("the table may have hidden triggers");
    }

    #[test]
    fn what_a_service_notes_for_itself_is_no_reason_to_stop() {
        let tables = ["notice"].map(crate::connector::mysql::binlog::ddl::tests::table);
        let names = Names::new(&tables, "shop", false, None);
        let programs = Programs {
            programs: Vec::new(),
            hidden: Some("GRANT".to_owned()),
        };
        let reached = |text: &str| {
            let statement = Statement {
                text: text.to_owned(),
                ..Statement::default()
            };
            match meaning(&names, &statement) {
                Meaning::Written(written) => programs.reached(&names, &written),
                other => panic!("{text}: {other:?}"),
            }
        };
        for text in [
            "INSERT INTO mysql.rds_heartbeat2(id, value) values (1,1585112070935) ON DUPLICATE KEY \
             UPDATE value = 1585112070935",
            "DELETE FROM mysql.rds_sysinfo where name = 'innodb_txn_key'",
        ] {
            assert!(reached(text).expect(text).is_empty(), "{text}");
        }
        for text in [
            "INSERT INTO mysql.note VALUES (count_orders())",
            "INSERT INTO web.form VALUES (1)",
            "DO f()",
        ] {
            reached(text).expect_err("the statement may run a hidden trigger or function");
        }
    }
}
