//! Classifies SQL statements in the binlog by their effect on the job's tables.
//!
//! A statement is ignored only if it is known to change neither rows nor their interpretation.
//! Every other statement that might concern a table of the job is reported with its possible
//! effect.

mod table_resolver;
mod xid;

use std::ops::Range;

use common::base::id::TableNo;
use connector_base::api::change_stream_and_applier::{AddedColumn, DdlEffect};

pub(crate) use self::table_resolver::TableResolver;
pub(crate) use self::xid::Xid;
use self::xid::parse_xid;
use super::binlog::query_event::BinlogStatement;
use super::binlog::sql_lexer::StatementTokens;
use super::ddl_parser::alter_table::AlterClause;
use super::ddl_parser::column_definition::DefaultValue;
use super::ddl_parser::{Ddl, DdlParser, TableOperation, statement_start};

/// The classification of an SQL statement in the binlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StatementClass {
    Begin,
    Commit,
    Rollback,
    Savepoint(String),
    RollbackTo(String),
    XaCommit(Xid),
    XaRollback(Xid),
    Truncate(TableNo),
    Touched(AffectedTables),
    /// DML that was logged as a statement instead of as row events.
    Written(DmlStatement),
    /// A trigger or stored routine was created or dropped.
    Programs,
    Nothing,
}

/// The tables that a statement affects, and its effect on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AffectedTables {
    /// The affected tables of the job, in ascending order.
    pub tables: Vec<TableNo>,
    /// Names of new tables that match the job's table selection.
    pub new: Vec<String>,
    pub effect: DdlEffect,
    /// The added column and its value in existing rows, if the statement determines both.
    pub added: Option<AddedColumn>,
    pub why: String,
    /// Whether the statement adds a foreign key with a cascading action.
    pub cascades: bool,
}

/// The write targets and function calls of a DML statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DmlStatement {
    /// The tables that the statement writes to, as (database, table), or `None` if they cannot be
    /// determined.
    pub to: Option<Vec<(String, String)>>,
    /// The functions that the statement may call, as (database, name).
    pub calls: Vec<(String, String)>,
}

pub(super) const REASON_DROPPED: &str = "the table was dropped, renamed or replaced";

impl AffectedTables {
    /// Returns whether the statement may have dropped or renamed the tables.
    pub(crate) fn removes_tables(&self) -> bool {
        self.why == REASON_DROPPED
    }

    /// Returns whether a schema trace accounts for the DDL statement.
    pub(super) fn is_traceable(&self) -> bool {
        self.why != REASON_UNKNOWN
    }
}

const REASON_CREATED: &str = "a table with this name was created";
const REASON_UNKNOWN: &str = "the effect of this statement on existing rows is unknown";

/// Classifies a binlog statement by its effect on the tables in `names`.
pub(crate) fn classify_statement(
    names: &TableResolver,
    statement: &BinlogStatement,
) -> StatementClass {
    let classifier = StatementClassifier {
        names,
        statement,
        tokens: StatementTokens::tokenize(&statement.text, statement.dialect),
    };
    classifier.classify()
}

struct StatementClassifier<'a> {
    names: &'a TableResolver,
    statement: &'a BinlogStatement,
    tokens: StatementTokens,
}

impl StatementClassifier<'_> {
    fn classify(&self) -> StatementClass {
        let words = &self.tokens;
        let at = statement_start(words);
        match words.keyword(at).as_str() {
            "BEGIN" | "START" => StatementClass::Begin,
            "COMMIT" => StatementClass::Commit,
            "SAVEPOINT" => StatementClass::Savepoint(self.name_at(at + 1)),
            "ROLLBACK" if words.is_keyword(at + 1, "TO") => {
                let skipped = usize::from(words.is_keyword(at + 2, "SAVEPOINT"));
                StatementClass::RollbackTo(self.name_at(at + 2 + skipped))
            }
            "ROLLBACK" => StatementClass::Rollback,
            "XA" => self.classify_xa(at + 1),
            "TRUNCATE" => {
                let name = at + 1 + usize::from(words.is_keyword(at + 1, "TABLE"));
                let table = self.job_table_at(name);
                table.map_or(StatementClass::Nothing, StatementClass::Truncate)
            }
            "INSERT" | "REPLACE" | "UPDATE" | "DELETE" | "LOAD" | "WITH" | "CALL" | "DO"
            | "SELECT" | "MERGE" | "EXECUTE" | "VALUES" => self.classify_dml(at),
            // These statements change neither values nor their interpretation, whichever table they
            // name.
            "" if words.is_empty() => StatementClass::Nothing,
            "ANALYZE" | "CHANGE" | "CHECK" | "CHECKSUM" | "FLUSH" | "GRANT" | "INSTALL"
            | "KILL" | "OPTIMIZE" | "PURGE" | "RELEASE" | "REPAIR" | "RESET" | "REVOKE" | "SET"
            | "UNINSTALL" | "USE" => StatementClass::Nothing,
            _ => match DdlParser::new(self.statement, words).parse() {
                Some(Ddl::Tables(operations)) => self.classify_ddl(&operations),
                Some(Ddl::Programs) => StatementClass::Programs,
                None => self.classify_unknown(at),
            },
        }
    }

    fn classify_ddl(&self, operations: &[TableOperation]) -> StatementClass {
        let (mut tables, mut new, mut effects) = (Vec::new(), Vec::new(), Vec::new());
        for operation in operations {
            tables.extend(
                operation
                    .tables()
                    .filter_map(|table| self.names.find(&table.database, &table.name)),
            );
            match operation {
                TableOperation::DropDatabase(name) => tables.extend(self.names.of_database(name)),
                TableOperation::Create(table) | TableOperation::Rename(_, table)
                    if self.names.is_new(&table.database, &table.name) =>
                {
                    new.push(self.names.full_name(&table.database, &table.name))
                }
                _ => {}
            }
            match operation {
                TableOperation::Alter(_, clauses) => {
                    effects.extend(clauses.iter().map(AlterClause::effect))
                }
                TableOperation::Create(_) => effects.push((DdlEffect::Rows, REASON_CREATED)),
                _ => effects.push((DdlEffect::Rows, REASON_DROPPED)),
            }
        }
        let Some((effect, why)) = effects.into_iter().rev().max_by_key(|(effect, _)| *effect)
        else {
            return StatementClass::Nothing;
        };
        let mut class = self.affecting(tables, new, effect, why);
        if let (StatementClass::Touched(touched), [first, ..]) = (&mut class, operations) {
            let clauses = first.clauses();
            touched.cascades = clauses
                .iter()
                .any(|clause| matches!(clause, AlterClause::AddCascade));
            touched.added = added_column(clauses).filter(|_| effect == DdlEffect::Columns);
        }
        class
    }

    /// Classifies an unrecognized statement as affecting every job table that it names. If it names
    /// none, it affects all job tables in its default database.
    fn classify_unknown(&self, from: usize) -> StatementClass {
        let mut tables = self.job_tables_in(from..self.tokens.len());
        if tables.is_empty() {
            tables = self.names.of_database(&self.statement.schema);
        }
        self.affecting(tables, Vec::new(), DdlEffect::Rows, REASON_UNKNOWN)
    }

    fn affecting(
        &self,
        tables: impl IntoIterator<Item = TableNo>,
        new: Vec<String>,
        effect: DdlEffect,
        why: &str,
    ) -> StatementClass {
        let mut tables: Vec<TableNo> = tables.into_iter().collect();
        tables.sort_unstable();
        tables.dedup();
        if tables.is_empty() && new.is_empty() {
            StatementClass::Nothing
        } else {
            StatementClass::Touched(AffectedTables {
                tables,
                new,
                effect,
                added: None,
                why: why.to_owned(),
                cascades: false,
            })
        }
    }

    /// Extracts the tables that a DML statement writes to and the functions that it may call.
    fn classify_dml(&self, at: usize) -> StatementClass {
        let words = &self.tokens;
        let skip = |mut at: usize, keywords: &[&str]| {
            while keywords.iter().any(|word| words.is_keyword(at, word)) {
                at += 1;
            }
            at
        };
        let modes = [
            "LOW_PRIORITY",
            "HIGH_PRIORITY",
            "DELAYED",
            "QUICK",
            "IGNORE",
        ];
        let next = skip(at + 1, &modes);
        let single = |at: usize| words.table_name(at).map(|_| at..at + 1);
        let targets: Option<Range<usize>> = match words.keyword(at).as_str() {
            "INSERT" | "REPLACE" => single(skip(next, &["INTO"])),
            // `DELETE a FROM a, b …` and `DELETE FROM a USING …` are multi-table deletes.
            "DELETE" if words.is_keyword(next, "FROM") => {
                let terminators = ["WHERE", "ORDER", "LIMIT", "RETURNING", "PARTITION"];
                let end = words.table_name(next + 1).map_or(next, |(_, _, end)| end);
                let is_single = end == words.len()
                    || terminators.iter().any(|word| words.is_keyword(end, word));
                single(next + 1).filter(|_| is_single)
            }
            "UPDATE" => words.find(next..words.len(), "SET").map(|set| next..set),
            // These statements write only through the routines that they call.
            "CALL" | "DO" | "SELECT" => Some(0..0),
            "LOAD" => {
                let into = words.find(next..words.len(), "INTO");
                into.and_then(|into| single(into + 2))
            }
            _ => None,
        };
        let schema = &self.statement.schema;
        let qualified = |at: usize| {
            let (database, table, _) = words.table_name(at)?;
            let database = database.unwrap_or(schema);
            Some((database.to_owned(), table.to_owned()))
        };
        let is_call = |at: &usize| {
            words
                .table_name(*at)
                .is_some_and(|t| words.is_symbol(t.2, '('))
        };
        let calls = (at..words.len()).filter(is_call).filter_map(qualified);
        StatementClass::Written(DmlStatement {
            to: targets.map(|targets| targets.filter_map(qualified).collect()),
            calls: calls.collect(),
        })
    }

    /// Returns the job table whose optionally qualified name starts at token `at`.
    fn job_table_at(&self, at: usize) -> Option<TableNo> {
        let (database, table, _) = self.tokens.table_name(at)?;
        let database = database.unwrap_or(&self.statement.schema);
        self.names.find(database, table)
    }

    /// Returns all job tables that are named in a range of tokens.
    fn job_tables_in(&self, part: Range<usize>) -> Vec<TableNo> {
        let mut found = Vec::new();
        let mut at = part.start;
        while at < part.end {
            found.extend(self.job_table_at(at));
            at = self.tokens.table_name(at).map_or(at + 1, |(_, _, end)| end);
        }
        found
    }

    fn classify_xa(&self, at: usize) -> StatementClass {
        let xid = || parse_xid(&self.statement.text);
        let ended = |class: fn(Xid) -> StatementClass| {
            xid().map_or_else(|| self.classify_unknown(at), class)
        };
        match self.tokens.keyword(at).as_str() {
            "COMMIT" => ended(StatementClass::XaCommit),
            "ROLLBACK" => ended(StatementClass::XaRollback),
            "START" | "BEGIN" => StatementClass::Begin,
            _ => StatementClass::Nothing,
        }
    }

    fn name_at(&self, at: usize) -> String {
        self.tokens.identifier(at).unwrap_or_default().to_owned()
    }
}

/// Returns the added column, if there is exactly one and it holds NULL or an unsigned integer.
fn added_column(clauses: &[AlterClause]) -> Option<AddedColumn> {
    let mut added = clauses.iter().filter_map(|clause| match clause {
        AlterClause::AddColumn { definition, .. } => Some(definition.as_deref()),
        _ => None,
    });
    let definition = added.next()?.filter(|_| added.next().is_none())?;
    let column = &definition.column;
    let holds = match &definition.default {
        _ if column.generated.is_some() || definition.is_implicit_timestamp => return None,
        None | Some(DefaultValue::Null) if column.nullable => None,
        Some(DefaultValue::Number(text)) => Some(text.parse::<u64>().ok()?.to_string()),
        _ => return None,
    };
    Some(AddedColumn {
        column: column.name.clone(),
        holds,
    })
}

#[cfg(test)]
pub(super) mod tests {
    use common::plan::TablePlan;
    use common::plan::partitioner::TableSplit;
    use common::schema::{CellForm, TableSchema};
    use common::spec::job::{Endpoint, JobSpec};

    use super::*;
    use crate::cdc::binlog::sql_lexer::LexerMode;

    pub(crate) fn table_plan(name: &str) -> TablePlan {
        let source = TableSchema {
            schema: None,
            member: None,
            name: name.to_owned(),
            columns: Vec::new(),
            primary_key: Vec::new(),
            indexes: Vec::new(),
            foreign_keys: Vec::new(),
            auto_increment: None,
            native_options: String::new(),
            native_ddl: None,
            native_key: None,
            non_transactional: false,
            admits_violations: false,
            sequence_ddl: Vec::new(),
            checks: Vec::new(),
            comment: String::new(),
            rows_estimate: 0,
            bytes_estimate: 0,
        };
        TablePlan {
            binary: false,
            target: source.clone(),
            source,
            shaped: None,
            form: CellForm::Native,
            split: TableSplit::Whole,
            columns: Vec::new(),
            rule: None,
        }
    }

    fn test_resolver() -> TableResolver {
        let mut choice = JobSpec::new(
            "j",
            Endpoint::new("mysql://a/db"),
            Endpoint::new("mysql://b/db"),
        );
        choice.exclude = vec!["log*".to_owned()];
        TableResolver::new(
            &[table_plan("a"), table_plan("x y")],
            "db",
            false,
            Some(choice),
        )
    }

    fn test_statement(schema: &str, sql: &str) -> BinlogStatement {
        BinlogStatement {
            schema: schema.to_owned(),
            text: sql.to_owned(),
            dialect: LexerMode {
                mariadb: true,
                ..LexerMode::default()
            },
            changed: true,
        }
    }

    fn classify_sql(schema: &str, sql: &str) -> StatementClass {
        classify_statement(&test_resolver(), &test_statement(schema, sql))
    }

    /// Summarizes the classification as an effect and its tables, such as `rows a` or `columns a`. New
    /// tables appear as `+name`.
    fn summarize_effect(schema: &str, sql: &str) -> String {
        match classify_sql(schema, sql) {
            StatementClass::Nothing | StatementClass::Programs => "-".to_owned(),
            StatementClass::Truncate(no) => format!("truncate {}", no.0),
            StatementClass::Touched(touched) => {
                let effect = match touched.effect {
                    DdlEffect::Beside if touched.cascades => "cascades",
                    DdlEffect::Beside => "beside",
                    DdlEffect::Columns => "columns",
                    DdlEffect::Rows => "rows",
                };
                let tables = touched.tables.iter().map(|no| ["a", "x y"][no.0 as usize]);
                let new = touched.new.iter().map(|name| format!("+{name}"));
                let all: Vec<String> = tables.map(str::to_owned).chain(new).collect();
                format!("{effect} {}", all.join(", "))
            }
            other => format!("{other:?}"),
        }
    }

    fn assert_effects(schema: &str, cases: &[(&str, &str)]) {
        let wrong = cases.iter().filter_map(|(sql, expected)| {
            let found = summarize_effect(schema, sql);
            (found != *expected).then(|| format!("{sql}: {found}, not {expected}"))
        });
        assert_eq!(wrong.collect::<Vec<_>>(), Vec::<String>::new());
    }

    #[test]
    fn classifies_transaction_control() {
        for (sql, expected) in [
            ("BEGIN", StatementClass::Begin),
            ("START TRANSACTION", StatementClass::Begin),
            ("COMMIT", StatementClass::Commit),
            ("ROLLBACK", StatementClass::Rollback),
            (
                "SAVEPOINT `s 1`",
                StatementClass::Savepoint("s 1".to_owned()),
            ),
            (
                "ROLLBACK TO `s 1`",
                StatementClass::RollbackTo("s 1".to_owned()),
            ),
        ] {
            assert_eq!(classify_sql("db", sql), expected, "{sql}");
        }
    }

    #[test]
    fn classifies_created_renamed_and_dropped_tables() {
        assert_effects(
            "db",
            &[
                ("TRUNCATE TABLE a", "truncate 0"),
                ("truncate `x y`", "truncate 1"),
                ("TRUNCATE TABLE b", "-"),
                ("RENAME TABLE a TO o, n TO a", "rows a, +o"),
                ("RENAME TABLE a TO o, `x y` TO n", "rows a, x y, +o, +n"),
                ("RENAME TABLE c TO log1", "-"),
                ("ALTER TABLE b RENAME TO a", "rows a"),
                ("ALTER TABLE a RENAME AS b", "rows a, +b"),
                ("DROP TABLE `a` /* generated by server */", "rows a"),
                ("DROP TABLE IF EXISTS b, a", "rows a"),
                ("DROP TABLE a WAIT 5", "rows a"),
                ("DROP TABLE other.a, b.`x y`", "-"),
                ("DROP TABLE other.b, .a", "rows a"),
                ("DROP TEMPORARY TABLE IF EXISTS `a`", "-"),
                ("DROP DATABASE db", "rows a, x y"),
                ("DROP DATABASE IF EXISTS other", "-"),
                ("CREATE TABLE a (id INT)", "rows a"),
                ("CREATE OR REPLACE TABLE a (id INT)", "rows a"),
                ("CREATE TABLE IF NOT EXISTS a (id INT)", "rows a"),
                ("CREATE TEMPORARY TABLE a (id INT)", "-"),
                ("CREATE TABLE b (a INT REFERENCES a (id))", "rows +b"),
                ("CREATE TABLE log2 LIKE a", "-"),
                ("FROBNICATE a", "rows a"),
                ("FROBNICATE", "rows a, x y"),
                ("(FROBNICATE b)", "rows a, x y"),
                ("# Dummy event", "-"),
            ],
        );
        let quiet = BinlogStatement {
            changed: false,
            ..test_statement("db", "CREATE TABLE IF NOT EXISTS a (id INT)")
        };
        assert_eq!(
            classify_statement(&test_resolver(), &quiet),
            StatementClass::Nothing
        );
    }

    #[test]
    fn ignores_helper_tables_of_online_schema_change_tools() {
        assert_effects(
            "db",
            &[
                ("create /* gh-ost */ table `db`.`_a_ghc` (id int)", "-"),
                ("create table `db`.`_a_gho` like `db`.`a`", "-"),
                ("alter table `db`.`_a_gho` add c int", "-"),
                (
                    "rename /* gh-ost */ table `db`.`a` to `db`.`_a_del`, `db`.`_a_gho` to `db`.`a`",
                    "rows a",
                ),
                ("create table _a_20260102030405_del (id int)", "-"),
                ("CREATE TABLE `db`.`__a_new` (id int)", "-"),
                (
                    "RENAME TABLE `db`.`a` TO `db`.`_a_old`, `db`.`_a_new` TO `db`.`a`",
                    "rows a",
                ),
                ("CREATE TABLE _log_new (id int)", "-"),
                ("CREATE TABLE _other_new (id int)", "rows +_other_new"),
            ],
        );
    }

    #[test]
    fn classifies_every_alter_table_clause() {
        assert_effects(
            "db",
            &[
                ("ALTER TABLE a ADD COLUMN w INT", "columns a"),
                ("ALTER TABLE a ADD w INT, ADD KEY (w)", "columns a"),
                ("alter table db.`x y` drop column a", "rows x y"),
                ("ALTER TABLE a ADD w INT, DROP w", "rows a"),
                ("ALTER TABLE a ADD w INT PRIMARY KEY", "rows a"),
                ("ALTER TABLE a ADD w INT AUTO_INCREMENT KEY", "rows a"),
                ("ALTER TABLE a ADD w INT UNIQUE KEY", "columns a"),
                ("ALTER TABLE a ADD vector VECTOR(3)", "columns a"),
                ("ALTER TABLE a ADD VECTOR INDEX (v)", "beside a"),
                ("ALTER TABLE b ADD COLUMN a INT", "-"),
                ("ALTER ONLINE TABLE IF EXISTS a WAIT 5 COMMENT 'x'", "-"),
                (
                    "ALTER TABLE a ENGINE=InnoDB, COMMENT = 'a, b' CHARSET utf8",
                    "beside a",
                ),
                ("ALTER TABLE a ENGINE = MyISAM", "rows a"),
                ("ALTER TABLE a CONVERT TO CHARACTER SET latin1", "rows a"),
                ("ALTER TABLE a FORCE, ALGORITHM=COPY", "-"),
                ("ALTER TABLE a ADD UNIQUE KEY (w), LOCK=NONE", "beside a"),
                ("ALTER IGNORE TABLE a ADD UNIQUE KEY (w)", "rows a"),
                ("ALTER TABLE a DROP KEY w", "beside a"),
                ("ALTER TABLE a DROP PRIMARY KEY", "rows a"),
                ("ALTER TABLE a ALTER w SET DEFAULT 5", "beside a"),
                ("ALTER TABLE a MODIFY w BIGINT", "rows a"),
                ("ALTER TABLE a RENAME COLUMN v TO w", "rows a"),
                (
                    "ALTER TABLE a ADD FOREIGN KEY (v) REFERENCES b (v)",
                    "beside a",
                ),
                (
                    "ALTER TABLE a ADD CONSTRAINT k FOREIGN KEY (v) REFERENCES b (v) ON UPDATE SET NULL",
                    "cascades a",
                ),
                ("ALTER TABLE a IMPORT TABLESPACE", "rows a"),
                ("ALTER TABLE a DROP PARTITION p", "rows a"),
                ("ALTER TABLE a TRUNCATE PARTITION p, q", "rows a"),
                (
                    "ALTER TABLE a REORGANIZE PARTITION p, q INTO (PARTITION r)",
                    "beside a",
                ),
                (
                    "ALTER TABLE a ADD PARTITION (PARTITION q VALUES IN (1, 2))",
                    "beside a",
                ),
                ("ALTER TABLE b EXCHANGE PARTITION p WITH TABLE a", "rows a"),
                (
                    "ALTER TABLE `x y` EXCHANGE PARTITION p WITH TABLE a",
                    "rows a, x y",
                ),
                ("ALTER TABLE a CONVERT PARTITION p TO TABLE b", "rows a, +b"),
                (
                    "ALTER TABLE a CONVERT TABLE b TO PARTITION p VALUES IN (1)",
                    "rows a",
                ),
                ("/*!50100 ALTER TABLE a DROP v */", "rows a"),
                ("/*M!100100 ALTER TABLE a DROP v */", "rows a"),
                ("-- a word\nALTER /* b */ TABLE a DROP v", "rows a"),
                (
                    "SET STATEMENT max_statement_time=0 FOR ALTER TABLE a DROP v",
                    "rows a",
                ),
            ],
        );
    }

    #[test]
    fn extracts_initial_value_of_added_column() {
        let added = |sql: &str| match classify_sql("db", &format!("ALTER TABLE a {sql}")) {
            StatementClass::Touched(touched) => {
                touched.added.map(|added| (added.column, added.holds))
            }
            other => panic!("{sql}: {other:?}"),
        };
        let holds = |column: &str, value: Option<&str>| {
            let value = value.map(str::to_owned);
            Some((column.to_owned(), value))
        };
        for (sql, expected) in [
            ("ADD n INT", holds("n", None)),
            ("add column `n o` text after b", holds("n o", None)),
            ("ADD n INT DEFAULT NULL FIRST", holds("n", None)),
            ("ADD n INT DEFAULT 7", holds("n", Some("7"))),
            (
                "ADD COLUMN IF NOT EXISTS n INT NOT NULL DEFAULT 7 COMMENT 'as', ALGORITHM=INSTANT",
                holds("n", Some("7")),
            ),
            ("ADD n INT DEFAULT 7, ADD KEY (n)", holds("n", Some("7"))),
            // The implicit default depends on the type.
            ("ADD n INT NOT NULL", None),
            ("ADD n BIT(4) DEFAULT b'101'", None),
            ("ADD n DECIMAL(3, 1) DEFAULT 7.5", None),
            ("ADD n INT DEFAULT -7", None),
            ("ADD n INT DEFAULT (7)", holds("n", Some("7"))),
            ("ADD n INT AS (id + 1)", None),
            ("ADD n TIMESTAMP", None),
            ("ADD n INT, ADD m INT", None),
            ("ADD (n INT)", holds("n", None)),
            ("ADD n INT, DROP m", None),
        ] {
            assert_eq!(added(sql), expected, "{sql}");
        }
    }

    #[test]
    fn indexes_views_and_maintenance_do_not_affect_rows() {
        assert_effects(
            "db",
            &[
                ("CREATE UNIQUE INDEX i ON a (id)", "beside a"),
                ("CREATE INDEX a ON b (id)", "-"),
                ("DROP INDEX i ON db.a", "beside a"),
                ("DROP INDEX `PRIMARY` ON a", "rows a"),
                (
                    "CREATE DEFINER=`root`@`%` TRIGGER a BEFORE INSERT ON a FOR EACH ROW SET @x = 1",
                    "-",
                ),
                ("CREATE ALGORITHM=UNDEFINED VIEW v AS SELECT * FROM a", "-"),
                ("GRANT SELECT ON a TO u", "-"),
                ("ANALYZE TABLE a", "-"),
                ("OPTIMIZE TABLE a", "-"),
            ],
        );
    }

    #[test]
    fn ignores_other_databases_unless_job_tables_are_named() {
        assert_effects(
            "other",
            &[
                ("ALTER TABLE a ADD COLUMN w INT", "-"),
                ("ALTER TABLE db.a ADD COLUMN w INT", "columns a"),
                ("CREATE TABLE b (id INT)", "-"),
                ("FROBNICATE a", "-"),
                ("RENAME TABLE a TO db.a", "rows a"),
                ("RENAME TABLE a TO db.b", "rows +b"),
            ],
        );
    }

    #[test]
    fn extracts_write_targets_of_dml() {
        let to = |sql: &str| match classify_sql("db", sql) {
            StatementClass::Written(written) => {
                let shown = |(schema, name): (String, String)| format!("{schema}.{name}");
                let to = written
                    .to
                    .map(|to| to.into_iter().map(shown).collect::<Vec<_>>());
                (to.map(|to| to.join(" ")), written.calls.len())
            }
            other => panic!("{sql}: {other:?}"),
        };
        let written = |tables: &str, calls| (Some(tables.to_owned()), calls);
        for (sql, expected) in [
            ("INSERT INTO b SET v = 'a'", written("db.b", 0)),
            ("insert b select f(1) from a", written("db.b", 1)),
            ("REPLACE INTO `p`.`c` SELECT * FROM a", written("p.c", 0)),
            ("DELETE FROM `db`.`memory`", written("db.memory", 0)),
            ("DELETE FROM a WHERE id = 1", written("db.a", 0)),
            ("LOAD DATA INFILE 'x' INTO TABLE a", written("db.a", 0)),
            ("DO f()", written("", 1)),
            ("DELETE a FROM a, b", (None, 0)),
            ("WITH x AS (SELECT 1) DELETE FROM a", (None, 1)),
        ] {
            assert_eq!(to(sql), expected, "{sql}");
        }
        let (tables, _) = to("UPDATE LOW_PRIORITY a, b SET v = 1");
        assert_eq!(tables.as_deref(), Some("db.a db.b"));
    }

    #[test]
    fn parses_xids_as_bytes() {
        let xid = Xid {
            format: 7,
            gtrid: b"one".to_vec(),
            bqual: Vec::new(),
        };
        let sql = "XA COMMIT X'6f6e65',X'',7";
        assert_eq!(classify_sql("", sql), StatementClass::XaCommit(xid.clone()));
        assert_eq!(
            classify_sql("db", "XA ROLLBACK X'6f6e65',X'',7"),
            StatementClass::XaRollback(xid)
        );
        assert_eq!(
            classify_sql("db", "XA START X'6f6e65',X'',7"),
            StatementClass::Begin
        );
        assert_eq!(
            classify_sql("db", "XA END X'6f6e65',X'',7"),
            StatementClass::Nothing
        );
        assert_eq!(summarize_effect("db", "XA COMMIT nonsense"), "rows a, x y");
    }

    #[test]
    fn matches_names_with_server_case_sensitivity() {
        for (ignores_case, sql, expected) in [
            (true, "DROP TABLE SHOP.orders", true),
            (false, "DROP TABLE orders", false),
        ] {
            let names = TableResolver::new(&[table_plan("Orders")], "Shop", ignores_case, None);
            let found = classify_statement(&names, &test_statement("Shop", sql));
            assert_eq!(found != StatementClass::Nothing, expected, "{sql}");
        }
    }
}
