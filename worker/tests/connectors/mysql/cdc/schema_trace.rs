//! Tests schema traces and projected streams on real servers. A row that was inserted before a
//! migration must be delivered exactly as the server logs it when it is deleted afterwards.

use common::archive::ddl_log::DefinitionPart::KeyColumn;
use common::base::id::TableNo;
use common::cdc::Position;
use common::schema::CellForm;
use common::schema::history::{SchemaHistory, SchemaTrace};
use connector_base::{CdcSource, LogPositions};
use test_support::servers::mysql9::Mysql9;

use super::{BinlogFixture, StreamItem, next_item};
use crate::mysql::support::{shared_port, spec};

const TABLE: &str = "(id INT PRIMARY KEY, n INT, s VARCHAR(9), d DECIMAL(5,2), e ENUM('a','b'), \
                     w DATETIME, f FLOAT, j LONGTEXT) CHARSET utf8mb4";
const ROW: &str = "(1, 7, 'x ', 1.25, 'b', '2020-01-02 03:04:05', 0.1, '{}')";
const SESSION: &str = "SET NAMES utf8mb4, sql_mode = 'STRICT_TRANS_TABLES', time_zone = '-03:30'";

/// The `ALTER TABLE` statements of one table each, separated by semicolons.
const EXPLAINED: &[&str] = &[
    // Django
    "ADD COLUMN `a` bool DEFAULT b'1' NOT NULL; ALTER COLUMN `a` DROP DEFAULT; \
     ADD COLUMN b longtext DEFAULT ('') NOT NULL; \
     ADD COLUMN c integer UNSIGNED DEFAULT 3 NOT NULL CHECK (`c` >= 0); \
     ADD g datetime(6) DEFAULT '2021-02-03 04:05:06.120000' NOT NULL; \
     ADD h double precision DEFAULT 0.5e0 NOT NULL, ADD i numeric(10, 2) DEFAULT -0.5 NOT NULL; \
     ADD k json DEFAULT ('{}') NOT NULL; MODIFY n integer NOT NULL; MODIFY s varchar(15) NULL",
    // Rails, Laravel, Prisma and xorm
    "ADD a tinyint(1) DEFAULT FALSE NOT NULL; add b int unsigned not null default '4' after id; \
     add c timestamp(0) null default CURRENT_TIMESTAMP on update CURRENT_TIMESTAMP; \
     ADD g DATETIME(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3); ADD h BIGINT(20) DEFAULT -1 NULL; \
     add i varchar(9) character set utf8 collate 'utf8_bin' default 'é''s' comment 'key'",
    "ADD (a INT NOT NULL, b TEXT NOT NULL, c ENUM('x','y') NOT NULL, g DECIMAL(4,1) NOT NULL, \
     h BINARY(2) NOT NULL, i TIME(2) NOT NULL, k SET('x') NOT NULL, l BIT(3) NOT NULL)",
    "ADD a CHAR(4) DEFAULT 'a ', ADD b FLOAT DEFAULT 0.1, ADD c SET('x','y') DEFAULT 'y', \
     ADD g DATETIME DEFAULT '2020-01-02', ADD h VARCHAR(3) DEFAULT 5",
    "ADD a INT DEFAULT 2 AFTER m, CHANGE n m INT, ADD b INT AFTER m, MODIFY id INT AFTER a, \
     ADD c INT DEFAULT 3 FIRST",
    "DROP n, ADD n INT DEFAULT 5; CHANGE s j VARCHAR(9), CHANGE j s LONGTEXT",
    "MODIFY id BIGINT, MODIFY n DECIMAL(12,1), MODIFY s TEXT, MODIFY d DECIMAL(9,4), \
     MODIFY e ENUM('c','a','d','b'), MODIFY w DATETIME(6), MODIFY f DOUBLE",
    "ADD a ENUM('x','y') DEFAULT 'y', ADD b INT DEFAULT 1; \
     MODIFY a ENUM('y','x'), CHANGE b c DECIMAL(20,2) DEFAULT 2",
    "ADD a DATETIME DEFAULT '20200102', MODIFY d INT; DROP a, DROP d",
    "DEFAULT CHARSET latin1; ADD a VARCHAR(3) DEFAULT 'a'; RENAME TO renamed, DROP n",
];

const EXPLAINED_ON_MARIADB: &[&str] = &[
    "MODIFY j json NOT NULL; ADD IF NOT EXISTS n INT DEFAULT 1, ADD IF NOT EXISTS a INT, \
     DROP IF EXISTS b; RENAME COLUMN n TO m",
];

/// Migrations that change values, although the final definition may not show it.
const UNEXPLAINED: &[&str] = &[
    "MODIFY d DECIMAL(5,1); MODIFY d DECIMAL(5,2)",
    "MODIFY s CHAR(9); MODIFY s VARCHAR(9)",
    "MODIFY s VARCHAR(5); MODIFY s VARCHAR(9)",
    "MODIFY w DATE; MODIFY w DATETIME",
    "MODIFY id INT AUTO_INCREMENT",
    "DROP PRIMARY KEY; ADD PRIMARY KEY (id)",
    "ADD a INT ZEROFILL",
    r"ADD a VARCHAR(3) DEFAULT '\%'",
];

impl BinlogFixture {
    /// Traces the tables from `after`, and adopts their definitions and histories.
    pub async fn adopt_trace(
        &mut self,
        after: &Position,
        history: &mut SchemaHistory,
    ) -> SchemaTrace {
        let traced = self
            .source
            .schema_tracing()
            .trace_schema(&self.request(after), history, &spec())
            .await;
        let (trace, _) = traced.expect("traced").expect("supported");
        for (no, table) in &trace.changed {
            if let Some(definition) = &table.definition {
                self.tables[no.0 as usize].source = definition.clone();
            }
            history.insert(*no, table.history.clone());
        }
        trace
    }

    /// Returns the changes up to the binlog's end or the first drift, and the position after them.
    async fn read_projected(
        &self,
        after: &Position,
        history: &SchemaHistory,
    ) -> (Vec<String>, Position) {
        let end = self.source.log_end().await.expect("known");
        let stream = self
            .source
            .projected_changes(self.request(after), history)
            .await;
        let (mut stream, mut changes, mut position) =
            (stream.expect("opened"), Vec::new(), after.clone());
        while position.order < end.order {
            position = match next_item(&mut stream, &self.tables).await.expect("read") {
                StreamItem::Whole(rows, position) => {
                    changes.extend(rows);
                    position
                }
                StreamItem::Idle(position) => position,
                StreamItem::Drift(_) => {
                    changes.push("drift".to_owned());
                    break;
                }
            };
        }
        (changes, position)
    }
}

/// Creates a table for each migration, inserts a row, and runs the migration.
async fn migrate(port: u16, database: &str, migrations: &[&str]) -> (BinlogFixture, Position) {
    let table = |no| (format!("t{no}"), format!("CREATE TABLE t{no} {TABLE}"));
    let tables = Vec::from_iter((0..migrations.len()).map(table));
    let tables = Vec::from_iter(
        tables
            .iter()
            .map(|(name, sql)| (name.as_str(), sql.as_str())),
    );
    let (fixture, start) = BinlogFixture::begin(port, database, &tables).await;
    for (no, migration) in migrations.iter().enumerate() {
        let mut statements = vec![
            SESSION.to_owned(),
            format!("INSERT INTO t{no} VALUES {ROW}"),
        ];
        statements.extend(
            migration
                .split("; ")
                .map(|clause| format!("ALTER TABLE t{no} {clause}")),
        );
        fixture
            .run(&Vec::from_iter(statements.iter().map(String::as_str)))
            .await;
    }
    (fixture, start.position)
}

async fn check_projection(port: u16, migrations: &[&str]) {
    let (mut fixture, start) = migrate(port, "projected", migrations).await;
    let planned = fixture.tables.clone();
    for form in [CellForm::Native, CellForm::Canonical] {
        fixture.tables.clone_from(&planned);
        fixture.tables.iter_mut().for_each(|plan| plan.form = form);
        let mut history = SchemaHistory::new();
        let trace = fixture.adopt_trace(&start, &mut history).await;
        for ((table, plan), sql) in trace.changed.values().zip(&fixture.tables).zip(migrations) {
            assert_eq!(table.unlogged_rows, None, "{sql}");
            assert_eq!(table.changed_at.len(), sql.split("; ").count(), "{sql}");
            fixture
                .run(&[&format!("DELETE FROM {}", plan.source.name)])
                .await;
        }
        let (changes, _) = fixture.read_projected(&start, &history).await;
        assert_eq!(changes.len(), 2 * migrations.len(), "{changes:?}");
        for (inserted, deleted) in changes.iter().zip(&changes[migrations.len()..]) {
            assert_eq!(inserted.replacen('+', "-", 1), *deleted, "{form:?}");
        }
        assert!(
            fixture
                .adopt_trace(&start, &mut history)
                .await
                .changed
                .is_empty()
        );
    }
    let (mut fixture, start) = migrate(port, "unexplained", UNEXPLAINED).await;
    let mut history = SchemaHistory::new();
    let trace = fixture.adopt_trace(&start, &mut history).await;
    for (no, sql) in (0..).map(TableNo).zip(UNEXPLAINED) {
        assert!(trace.changed[&no].unlogged_rows.is_some(), "{sql}");
    }
    assert_eq!(fixture.read_projected(&start, &history).await.0, ["drift"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_projects_rows_onto_the_current_definition() {
    check_projection(shared_port(), &[EXPLAINED, EXPLAINED_ON_MARIADB].concat()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_projects_rows_onto_the_current_definition() {
    if let Some(server) = Mysql9::shared() {
        check_projection(server.port, EXPLAINED).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_are_resolved_by_position_across_traces() {
    let tables = [("a", "CREATE TABLE a (id INT PRIMARY KEY)")];
    let (mut fixture, start) = BinlogFixture::begin(shared_port(), "retraced", &tables).await;
    let (start, mut history) = (start.position, SchemaHistory::new());
    for statements in [
        "CREATE TABLE c (id INT); INSERT INTO c VALUES (9); TRUNCATE c; DROP TABLE c; \
         XA START 'retraced'; INSERT INTO a VALUES (1); XA END 'retraced'; XA PREPARE 'retraced'; \
         XA COMMIT 'retraced'; RENAME TABLE a TO b; TRUNCATE b; ALTER TABLE b ADD v INT DEFAULT 5",
        "INSERT INTO b VALUES (2, 6); FLUSH BINARY LOGS; ALTER TABLE b MODIFY v DECIMAL(20,1) FIRST; \
         RENAME TABLE b TO c; INSERT INTO c VALUES (7, 3)",
    ] {
        fixture.run(&Vec::from_iter(statements.split("; "))).await;
        fixture.adopt_trace(&start, &mut history).await;
    }
    let (changes, end) = fixture.read_projected(&start, &history).await;
    assert_eq!(changes, ["c+5.0,1", "c truncated", "c+6.0,2", "c+7.0,3"]);
    fixture
        .run(&["SET sql_log_bin = 0", "ALTER TABLE c ADD n INT"])
        .await;
    let trace = fixture.adopt_trace(&end, &mut history).await;
    assert!(trace.changed[&TableNo(0)].unlogged_rows.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_is_dropped_exactly_at_its_position() {
    let create = "CREATE TABLE t (id INT PRIMARY KEY) PARTITION BY RANGE (id) \
                  (PARTITION a VALUES LESS THAN (10), PARTITION b VALUES LESS THAN (20))";
    let (mut fixture, start) =
        BinlogFixture::begin(shared_port(), "rotated", &[("t", create)]).await;
    let (start, mut history) = (start.position, SchemaHistory::new());
    let add = "ALTER TABLE t ADD PARTITION (PARTITION c VALUES LESS THAN (30))";
    fixture
        .run(&[
            add,
            "INSERT INTO t VALUES (1)",
            "ALTER TABLE t DROP PARTITION a",
            "INSERT INTO t VALUES (2)",
        ])
        .await;
    let trace = fixture.adopt_trace(&start, &mut history).await;
    assert!(trace.changed[&TableNo(0)].dropped_partitions.is_empty());
    let options = &fixture.tables[0].source.native_options;
    assert_eq!(options.matches("LESS THAN").count(), 3, "{options}");
    let (changes, before_drop) = fixture.read_projected(&start, &history).await;
    assert_eq!(changes, ["t+1", "drift"]);
    let trace = fixture.adopt_trace(&before_drop, &mut history).await;
    assert_eq!(trace.changed[&TableNo(0)].dropped_partitions, ["a"]);
    assert_eq!(trace.changed[&TableNo(0)].unlogged_rows, None);
    assert_eq!(
        fixture.read_projected(&before_drop, &history).await.0,
        ["t+2"]
    );
    assert_eq!(fixture.read_projected(&start, &history).await.0, ["drift"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn layouts_of_another_server_are_not_used() {
    let (mut fixture, start) = migrate(shared_port(), "foreign_layout", &["DROP n"]).await;
    let mut history = SchemaHistory::new();
    fixture.adopt_trace(&start, &mut history).await;
    // The upper half of the file number counts the failovers.
    history.get_mut(&TableNo(0)).expect("traced").layouts[0]
        .until
        .0 += 1 << 32;
    assert_eq!(fixture.read_projected(&start, &history).await.0, ["drift"]);
    let trace = fixture.adopt_trace(&start, &mut history).await;
    assert!(trace.changed[&TableNo(0)].unlogged_rows.is_some());
}

/// Statements, each with the parts that it changes.
const LOGGED_DDL: &str = "CREATE TABLE b SELECT * FROM a | Table(b) Created
    ALTER TABLE a ADD v INT UNIQUE, ADD w INT, LOCK = SHARED | Table(a) Column(v), Column(w), AddedKey
    ALTER TABLE a CHANGE v u INT, ADD CONSTRAINT c CHECK (w > 0) | Table(a) Column(u), Column(v), Key(c)
    ALTER TABLE a RENAME KEY v TO u, COMMENT 'x' | Table(a) Key(u), Key(v), Other
    ALTER TABLE b ADD CONSTRAINT f FOREIGN KEY (id) REFERENCES a (id) | Table(b) Key(f), AddedKey
    ALTER TABLE b DROP FOREIGN KEY f, AUTO_INCREMENT = 5 | Table(b) Key(f)
    CREATE INDEX IF NOT EXISTS i ON a (w) | Table(a) Key(i)
    ALTER TABLE a MODIFY w INT FIRST | Table(a) Unknown
    RENAME TABLE a TO x, b TO a, x TO c | Table(a) Created, Dropped; Table(b) Dropped; Table(c) Created; Table(x) Dropped
    CREATE VIEW v AS SELECT 1 | Object(view v) Created
    CREATE TRIGGER t BEFORE INSERT ON c FOR EACH ROW SET @x = 1 | Object(trigger t) Created
    DROP TABLE c | Table(c) Dropped";

#[tokio::test(flavor = "multi_thread")]
async fn the_ddl_log_lists_the_changed_parts() {
    let tables = [("a", "CREATE TABLE a (id INT PRIMARY KEY)")];
    let (fixture, start) = BinlogFixture::begin(shared_port(), "ddl_log", &tables).await;
    let cases = LOGGED_DDL.lines().filter_map(|line| line.split_once(" | "));
    let (statements, expected): (Vec<&str>, Vec<&str>) = cases.unzip();
    fixture.run(&statements).await;
    let end = fixture.source.log_end().await.expect("known");
    let mut log = fixture
        .source
        .schema_tracing()
        .read_ddl_log(&start, &end, &Default::default())
        .await
        .expect("read");
    assert!(log.commits[1].parts.contains(&KeyColumn("v".to_owned())));
    for commit in &mut log.commits {
        commit.parts.retain(|part| !matches!(part, KeyColumn(_)));
    }
    let statements = log
        .commits
        .chunk_by(|left, right| left.position == right.position);
    let found = statements.map(|commits| {
        let texts = commits
            .iter()
            .map(|commit| format!("{:?} {:?}", commit.subject, commit.parts));
        Vec::from_iter(texts)
            .join("; ")
            .replace(['"', '{', '}'], "")
    });
    assert_eq!(Vec::from_iter(found), expected);
    assert_eq!(log.incomplete, None);
}
