//! Finds the tables that a statement may write to indirectly, through views, triggers, routines and
//! foreign key cascades. Statement-based logging records only the top-level statement.
//!
//! The analysis is conservative: every table and function named in a program body counts as used.

use std::collections::BTreeSet;

use common::base::id::TableNo;
use connector_base::{Probed, Result, Role};

use super::binlog::sql_lexer::{LexerMode, StatementTokens};
use super::prerequisites::binlog_unusable_error;
use super::statement_classifier::{DmlStatement, TableResolver};
use crate::catalog::object_visibility::probe_routine_access;
use crate::connection::privileges::{Grants, needs_privilege};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

/// The system database, whose tables cannot have triggers.
const SYSTEM_DATABASE: &str = "mysql";

/// The server's current triggers, routines and cascading foreign keys, with the objects that each
/// one uses.
#[derive(Debug)]
pub(super) struct StoredPrograms {
    programs: Vec<StoredProgram>,
    /// The `GRANT` needed to see all triggers and routines, if some may be hidden.
    missing_grant: Option<String>,
}

type DatabaseObjectName = (String, String);

#[derive(Debug)]
struct StoredProgram {
    /// The table that fires the trigger or cascade, or the name of the routine or view.
    invoked_by: DatabaseObjectName,
    /// The objects named in the body, or `None` if the user cannot read the body.
    uses: Option<BTreeSet<DatabaseObjectName>>,
}

impl StoredPrograms {
    pub(super) async fn load(host: &MysqlHost) -> Result<StoredPrograms> {
        let mut session = host.open(Role::Source, SessionUse::Read).await?;
        let sql = "SELECT event_object_schema, event_object_table, trigger_schema, \
                   action_statement, sql_mode FROM information_schema.triggers WHERE trigger_name NOT \
                   LIKE 'sterna\\_guard\\_%' UNION ALL SELECT \
                   routine_schema, routine_name, routine_schema, routine_definition, sql_mode \
                   FROM information_schema.routines WHERE routine_schema NOT IN ('sys', 'mysql')";
        let mariadb = session.info.mariadb;
        let mut programs = Vec::new();
        let views = "SELECT table_schema, table_name, table_schema, NULLIF(view_definition, ''), '' \
                     FROM information_schema.views WHERE table_schema NOT IN ('sys', 'mysql')";
        let mut rows = session.query_rows(sql).await?;
        rows.extend(session.query_rows(views).await?);
        for row in rows {
            let cell = |at: usize| row.get(at).cloned().flatten();
            let text = |at: usize| cell(at).unwrap_or_default();
            let modes = text(4);
            let dialect = LexerMode {
                ansi_quotes: modes.contains("ANSI_QUOTES"),
                no_backslash_escapes: modes.contains("NO_BACKSLASH_ESCAPES"),
                mariadb,
            };
            programs.push(StoredProgram {
                invoked_by: lowercase_name(&text(0), &text(1)),
                uses: cell(3).map(|body| referenced_names(&body, &text(2), dialect)),
            });
        }
        programs.extend(read_cascades(&mut session).await?);
        let grants = Grants::current(&mut session).await?;
        let hidden = if grants.on_server("TRIGGER") {
            match probe_routine_access(&mut session, &grants).await? {
                Probed::Known(()) => None,
                Probed::Unknown(unknown) => Some(unknown.fix),
            }
        } else {
            Some(
                needs_privilege(&mut session, "triggers", "TRIGGER ON *.*")
                    .await?
                    .fix,
            )
        };
        Ok(StoredPrograms {
            programs,
            missing_grant: hidden,
        })
    }

    /// Returns the job tables that a statement may have written to, directly or indirectly.
    pub(crate) fn affected_tables(
        &self,
        names: &TableResolver,
        written: &DmlStatement,
    ) -> Result<Vec<TableNo>> {
        let Some(to) = &written.to else {
            return Ok(names.all());
        };
        let job_table = |(schema, name): &DatabaseObjectName| names.find(schema, name);
        let mut tables: BTreeSet<TableNo> = to.iter().filter_map(job_table).collect();
        let mut known: BTreeSet<DatabaseObjectName> = BTreeSet::new();
        let begin = to.iter().chain(&written.calls);
        let mut next: Vec<DatabaseObjectName> = begin
            .map(|(schema, name)| lowercase_name(schema, name))
            .collect();
        while let Some(name) = next.pop() {
            for program in self
                .programs
                .iter()
                .filter(|program| program.invoked_by == name)
            {
                let Some(uses) = &program.uses else {
                    return Ok(names.all());
                };
                tables.extend(uses.iter().flat_map(|name| names.find_folded(name)));
                next.extend(uses.difference(&known).cloned());
            }
            known.insert(name);
            next.retain(|name| !known.contains(name));
        }
        match &self.missing_grant {
            Some(grant) if tables.is_empty() && !is_system_only_write(to, &written.calls) => {
                let what = "the binlog contains a statement instead of the changed rows; it may have \
                     changed the job's tables through a trigger or routine that the user \
                     lacks the privilege to see";
                Err(binlog_unusable_error(what, grant.clone()))
            }
            _ => Ok(tables.into_iter().collect()),
        }
    }
}

/// Reads the cascading foreign keys and models each as a trigger on its referenced table.
async fn read_cascades(session: &mut MysqlSession) -> Result<Vec<StoredProgram>> {
    let sql = "SELECT unique_constraint_schema, referenced_table_name, constraint_schema, table_name FROM \
               information_schema.referential_constraints WHERE update_rule NOT IN ('RESTRICT', 'NO ACTION') OR \
               delete_rule NOT IN ('RESTRICT', 'NO ACTION')";
    let program = |row: Vec<Option<String>>| {
        let cell = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        StoredProgram {
            invoked_by: lowercase_name(&cell(0), &cell(1)),
            uses: Some([lowercase_name(&cell(2), &cell(3))].into()),
        }
    };
    Ok(session
        .query_rows(sql)
        .await?
        .into_iter()
        .map(program)
        .collect())
}

/// Returns whether a statement writes only to system tables and calls no functions, so that no
/// hidden program can run. Amazon RDS logs `INSERT INTO mysql.rds_heartbeat2 …` as a statement
/// every few minutes, regardless of `binlog_format`.
fn is_system_only_write(to: &[DatabaseObjectName], calls: &[DatabaseObjectName]) -> bool {
    let is_system = |(schema, _): &DatabaseObjectName| schema.eq_ignore_ascii_case(SYSTEM_DATABASE);
    // A table name or VALUES before a parenthesis is not a function call.
    let is_call = |(_, name): &DatabaseObjectName| {
        let is_table = to.iter().any(|(_, table)| table == name);
        !is_table && !name.eq_ignore_ascii_case("values")
    };
    !to.is_empty() && to.iter().all(is_system) && !calls.iter().any(is_call)
}

/// Converts a name to lower case, because the server may compare names case-insensitively. An extra
/// match is harmless.
fn lowercase_name(schema: &str, name: &str) -> DatabaseObjectName {
    (schema.to_lowercase(), name.to_lowercase())
}

fn referenced_names(body: &str, schema: &str, dialect: LexerMode) -> BTreeSet<DatabaseObjectName> {
    let words = StatementTokens::tokenize(body, dialect);
    let name = |at: usize| {
        let (database, name, _) = words.table_name(at)?;
        Some(lowercase_name(database.unwrap_or(schema), name))
    };
    (0..words.len()).filter_map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cdc::binlog::query_event::BinlogStatement;
    use crate::cdc::statement_classifier::{StatementClass, classify_statement};

    fn program(invoked_by: &str, schema: &str, body: &str) -> StoredProgram {
        StoredProgram {
            invoked_by: lowercase_name(schema, invoked_by),
            uses: Some(referenced_names(body, schema, LexerMode::default())),
        }
    }

    #[test]
    fn resolves_triggers_and_functions_transitively() {
        let tables = ["notice", "item"].map(crate::cdc::statement_classifier::tests::table_plan);
        let names = TableResolver::new(&tables, "shop", false, None);
        let mut programs = StoredPrograms {
            programs: vec![
                program("form", "web", "BEGIN SET @n = `count`(new.id); END"),
                program("count", "web", "INSERT INTO shop.notice VALUES (1)"),
                program("notice", "shop", "INSERT INTO item VALUES (1)"),
            ],
            missing_grant: None,
        };
        let written = |to: &str| DmlStatement {
            to: Some(vec![("web".to_owned(), to.to_owned())]),
            calls: Vec::new(),
        };
        let reached =
            |programs: &StoredPrograms, to| programs.affected_tables(&names, &written(to));
        let both = [TableNo(0), TableNo(1)];
        assert_eq!(reached(&programs, "form").expect("seen"), both);
        assert!(reached(&programs, "other").expect("seen").is_empty());
        programs.programs[1].uses = None;
        assert_eq!(reached(&programs, "form").expect("seen"), both);
        programs.missing_grant = Some("GRANT".to_owned());
        reached(&programs, "other").expect_err("the table may have hidden triggers");
    }

    #[test]
    fn ignores_rds_housekeeping_statements() {
        let tables = ["notice"].map(crate::cdc::statement_classifier::tests::table_plan);
        let names = TableResolver::new(&tables, "shop", false, None);
        let programs = StoredPrograms {
            programs: Vec::new(),
            missing_grant: Some("GRANT".to_owned()),
        };
        let reached = |text: &str| {
            let statement = BinlogStatement {
                text: text.to_owned(),
                ..BinlogStatement::default()
            };
            match classify_statement(&names, &statement) {
                StatementClass::Written(written) => programs.affected_tables(&names, &written),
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
