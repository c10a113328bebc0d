//! Transformation rules in job files: each kind of rule has the expected effect, the result is
//! verified like any other copy, and invalid rules are rejected before anything changes.

use sqlx::{Connection, Row};
use test_support::data::dataset;
use test_support::oracle::{self, leftovers};
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir};
use test_support::servers::mariadb;
use test_support::test_env::{Kind, TestEnv};

const PEOPLE: &str = "
CREATE TABLE people (
  id INTEGER PRIMARY KEY, name TEXT NOT NULL, mail TEXT, note TEXT, age INTEGER, price DECIMAL(10,2));
CREATE INDEX by_mail ON people (mail);
CREATE INDEX by_note ON people (note);
CREATE TABLE visits (id INTEGER PRIMARY KEY, person INTEGER NOT NULL REFERENCES people (id));
INSERT INTO people VALUES
  (1, '  Ada ', 'ada@example.org', 'n/a', 36, 1.50),
  (2, 'Bob', 'bob@example.org', '', 17, 2.25),
  (3, 'Cleo', NULL, 'likes|pipes', 70, NULL),
  (4, 'Dan', 'ada@example.org', 'x', NULL, 100);
INSERT INTO visits VALUES (10, 1), (11, 3);";

/// The expected hash of Ada's address: `printf MAIL | openssl dgst -sha256 -hmac pepper`.
const ADA: &str = "eddcbc0c0fa8cbf6d4cfd93ecdb9462505368148b51d85cd49b960068295db40";

const RULES: &str = r#"
[[table]]
name = "people"
rename = "persons"
filter = "age == null || age >= 18"
[[table.column]]
name = "id"
rename = "person_id"
[[table.column]]
name = "name"
trim = "both"
[[table.column]]
name = "mail"
mask = { hash = { salt = { file = "SALT_FILE" } } }
[[table.column]]
name = "note"
null_if = ["n/a", ""]
[[table.column]]
name = "age"
drop = true
[[table.computed]]
name = "label"
type = "varchar(40)"
expression = "name.trim().lowerAscii() + '-' + string(id)"
[[table.computed]]
name = "double_price"
type = "decimal(12,2)"
expression = "price == null ? null : price * 2.0"
"#;

/// Writes a job file in the test's directory and returns its path.
fn write_job_file(dir: &TestDir, source: &str, target: &str, more: &str) -> String {
    let salt = dir.file("salt");
    std::fs::write(&salt, "pepper\n").expect("writable");
    let text = format!(
        "version = 1\nname = \"rules\"\n{}\n[source]\nurl = \"{source}\"\n[target]\nurl = \"{target}\"\n",
        "",
    ) + &more.replace("SALT_FILE", &salt);
    let file = dir.file("job.toml");
    std::fs::write(&file, text).expect("writable");
    file
}

fn clone(dir: &TestDir, file: &str, state: &str) -> Sterna {
    let state = dir.file(state);
    Sterna::new(
        dir.path(),
        &["clone", "-f", file, "--state-dir", &state, "-o", "json"],
    )
}

async fn create_people_source(dir: &TestDir) -> String {
    let path = dir.file("people.db");
    dataset::sqlite_exec(&path, PEOPLE).await;
    format!("sqlite:{path}")
}

/// Returns a query's rows, with cells joined by `|` and NULL shown as `~`.
async fn sqlite_rows(path: &str, sql: &str) -> Vec<String> {
    let mut conn = oracle::open_sqlite(path).await;
    let found = sqlx::query(sqlx::AssertSqlSafe(sql.to_owned()));
    let found = found.fetch_all(&mut conn).await.expect("rows");
    conn.close().await.expect("closed");
    let cell = |row: &sqlx::sqlite::SqliteRow, at| {
        let cell: Option<String> = row.try_get_unchecked(at).expect("text");
        cell.unwrap_or("~".to_owned())
    };
    let row = |row| {
        (0..sqlx::sqlite::SqliteRow::len(row))
            .map(|at| cell(row, at))
            .collect::<Vec<_>>()
    };
    found.iter().map(|found| row(found).join("|")).collect()
}

fn expected() -> Vec<String> {
    vec![
        format!("1|Ada|{ADA}|~|ada-1|3.00"),
        "3|Cleo|~|likes|pipes|cleo-3|~".to_owned(),
        format!("4|Dan|{ADA}|x|dan-4|200.00"),
    ]
}

fn assert_verified(finished: &CommandOutput, rows: u64) {
    let report = finished.json();
    assert_eq!(report["verified"], true, "{report}");
    let tables = report["tables"].as_array().expect("tables");
    let people = tables.iter().find(|table| {
        let name = table["name"].as_str().unwrap_or_default();
        name == "people" || name == "persons"
    });
    let people = people.expect("the table is in the report");
    assert_eq!(people["rows_copied"], rows, "rows written: {report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_rule_is_deterministic_on_sqlite() {
    let dir = TestDir::new();
    let source = create_people_source(&dir).await;
    let query = "SELECT cast(person_id as text), name, mail, note, label, \
                 printf('%.2f', double_price) FROM persons ORDER BY 1";
    let query = query.replace(
        "printf('%.2f', double_price)",
        "iif(double_price is null, null, printf('%.2f', double_price))",
    );
    let mut contents = Vec::new();
    for state in ["one", "two"] {
        let path = dir.file(&format!("{state}.db"));
        let file = write_job_file(&dir, &source, &format!("sqlite:{path}"), RULES);
        let finished = clone(&dir, &file, state).ok().await;
        assert_verified(&finished, 3);
        leftovers::none_in_sqlite(&path).await;
        contents.push(sqlite_rows(&path, &query).await);
        // Foreign keys use the new names, and objects that were not renamed are unchanged.
        let foreign = "SELECT \"table\", \"to\" FROM pragma_foreign_key_list('visits')";
        assert_eq!(sqlite_rows(&path, foreign).await, ["persons|person_id"]);
        let index = "SELECT name FROM pragma_index_info('by_mail')";
        assert_eq!(sqlite_rows(&path, index).await, ["mail"]);
        assert_eq!(
            sqlite_rows(&path, "SELECT cast(count(*) as text) FROM visits").await,
            ["2"]
        );
        let everything = format!("{}{}", finished.stdout, finished.stderr);
        assert!(!everything.contains("pepper"), "{everything}");
    }
    assert_eq!(contents[0], expected());
    assert_eq!(contents[0], contents[1], "the same job gives the same rows");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_rule_from_sqlite_to_mariadb() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = create_people_source(&dir).await;
    let target = server.create("copy").await;
    let file = write_job_file(&dir, &source, &target, RULES);
    assert_verified(&clone(&dir, &file, "state").ok().await, 3);
    let mut conn = server.connect("copy").await;
    let sql = "SELECT concat_ws('|', person_id, name, ifnull(mail, '~'), ifnull(note, '~'), label, \
               ifnull(double_price, '~')) FROM persons ORDER BY person_id";
    let found: Vec<String> = mysql_async::prelude::Queryable::query(&mut conn, sql)
        .await
        .expect("rows");
    assert_eq!(found, expected());
    let sql = "SELECT concat(referenced_table_name, '.', referenced_column_name) \
               FROM information_schema.key_column_usage \
               WHERE table_schema = 'copy' AND referenced_table_name IS NOT NULL";
    let found: Vec<String> = mysql_async::prelude::Queryable::query(&mut conn, sql)
        .await
        .expect("rows");
    assert_eq!(found, ["persons.person_id"]);
    conn.disconnect().await.expect("closed");
    leftovers::none_in_mariadb(&server).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn from_mariadb_to_mariadb_types_stay_and_rules_apply() {
    let server = mariadb::acquire().await;
    let dir = TestDir::new();
    let source = server.create("shop").await;
    let target = server.create("copy").await;
    let statements = [
        "CREATE TABLE t (id BIGINT UNSIGNED PRIMARY KEY, d DATETIME(3), kind ENUM('a','b'), \
         secret VARCHAR(20) NOT NULL, UNIQUE KEY by_secret (secret))",
        "INSERT INTO t VALUES (18446744073709551615, '2024-01-02 03:04:05.678', 'b', 's1'), \
         (2, NULL, 'a', 's2')",
    ];
    server.exec("shop", &statements).await;
    let rules = "[[table]]\nname = \"t\"\nfilter = \"id > 5u\"\n[[table.column]]\nname = \"secret\"\n\
                 mask = { hash = { salt = { env = \"RULES_SALT\" } } }\n";
    let file = write_job_file(&dir, &source, &target, rules);
    let finished = clone(&dir, &file, "state")
        .env("RULES_SALT", "pepper")
        .ok()
        .await;
    assert_eq!(finished.json()["verified"], true);
    let mut conn = server.connect("copy").await;
    let sql = "SELECT concat_ws('|', id, d, kind, length(secret)) FROM t";
    let found: Vec<String> = mysql_async::prelude::Queryable::query(&mut conn, sql)
        .await
        .expect("rows");
    assert_eq!(found, ["18446744073709551615|2024-01-02 03:04:05.678|b|64"]);
    conn.disconnect().await.expect("closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn filter_that_rejects_every_row_gives_an_empty_table() {
    let dir = TestDir::new();
    let source = dataset::numbers_sqlite(&dir.file("numbers.db"), 50_000).await;
    let tables = "SELECT name FROM sqlite_master WHERE type = 'table' LIMIT 1";
    let table = sqlite_rows(&dir.file("numbers.db"), tables).await.remove(0);
    let path = dir.file("copy.db");
    let rules = format!("[[table]]\nname = \"{table}\"\nfilter = \"1 > 2\"\n");
    let file = write_job_file(&dir, &source, &format!("sqlite:{path}"), &rules);
    let finished = clone(&dir, &file, "state").ok().await;
    assert_eq!(finished.json()["verified"], true);
    let count = format!("SELECT cast(count(*) as text) FROM \"{table}\"");
    assert_eq!(sqlite_rows(&path, &count).await, ["0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_rules_are_all_reported_before_any_change() {
    let dir = TestDir::new();
    let source = create_people_source(&dir).await;
    let path = dir.file("copy.db");
    let rules = "[[table]]\nname = \"people\"\nfilter = \"agee > 18\"\n[[table.column]]\n\
                 name = \"mial\"\ndrop = true\n[[table.column]]\nname = \"name\"\nrename = \"note\"\n\
                 [[table]]\nname = \"visit\"\nfilter = \"id >\"\n";
    let file = write_job_file(&dir, &source, &format!("sqlite:{path}"), rules);
    let finished = clone(&dir, &file, "state").run().await;
    assert_eq!(finished.code, 8, "{finished}");
    for part in [
        "ST2010",
        "agee",
        "mial",
        "2 columns would be named note",
        "visits",
    ] {
        assert!(finished.stderr.contains(part), "{part}: {finished}");
    }
    assert!(
        !std::path::Path::new(&path).exists(),
        "the target was created"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn row_error_stops_the_job_without_revealing_masked_values() {
    let dir = TestDir::new();
    let source = create_people_source(&dir).await;
    for (state, rules, code, parts) in [
        (
            "filter",
            "[[table]]\nname = \"people\"\nfilter = \"age >= 18\"\n",
            "ST4003",
            ["people: filter", "test for NULL first"],
        ),
        (
            "computed",
            "[[table]]\nname = \"people\"\n[[table.column]]\nname = \"mail\"\nmask = { redact = \"x\" }\n\
             [[table.computed]]\nname = \"n\"\ntype = \"integer\"\nexpression = \"mail == null ? 0 : int(mail)\"\n",
            "ST4003",
            ["people.n", "invalid argument value for int()"],
        ),
    ] {
        let path = dir.file(&format!("{state}.db"));
        let file = write_job_file(&dir, &source, &format!("sqlite:{path}"), rules);
        let finished = clone(&dir, &file, state).run().await;
        assert_eq!(finished.code, 1, "{finished}");
        for part in [code].iter().chain(&parts) {
            assert!(finished.stderr.contains(part), "{part}: {finished}");
        }
        assert!(!finished.stderr.contains("ada@"), "{finished}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_salt_is_detected_before_any_change() {
    let dir = TestDir::new();
    let source = create_people_source(&dir).await;
    let path = dir.file("copy.db");
    let rules = "[[table]]\nname = \"people\"\n[[table.column]]\nname = \"mail\"\n\
                 mask = { hash = { salt = { env = \"NO_SUCH_SALT\" } } }\n";
    let file = write_job_file(&dir, &source, &format!("sqlite:{path}"), rules);
    let finished = clone(&dir, &file, "state").run().await;
    assert_eq!(finished.code, 4, "{finished}");
    assert!(finished.stderr.contains("NO_SUCH_SALT"), "{finished}");
    assert!(
        !std::path::Path::new(&path).exists(),
        "the target was created"
    );
}

/// An accepted cast must not fail verification: its result is either predicted and verified, or
/// reported as not compared.
#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_cast_is_carried_out() {
    let kinds = [Kind::Postgres, Kind::Mariadb];
    let lab = TestEnv::new(&kinds).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    let rows = [
        "CREATE TABLE m (id int PRIMARY KEY, v float8, n numeric(10,2), big bigint, at timestamp, day text)",
        "INSERT INTO m VALUES (1, 0.1, 2.5, 9007199254740993, '2024-01-02 03:04:05.678', '2024-01-02'), (2, NULL, -7, \
         1, NULL, NULL)",
    ];
    source.exec(&rows).await;
    let casts = [
        (
            Kind::Mariadb,
            ["float", "int", "double", "datetime", "date"],
        ),
        (
            Kind::Postgres,
            ["real", "integer", "float8", "timestamp(0)", "date"],
        ),
    ];
    for (to, types) in casts {
        let target = lab.database(to, "tgt").await;
        let from = ["double*", "numeric*", "bigint", "timestamp*", "text"];
        let casts: Vec<String> = { from.iter().zip(types) }
            .map(|(from, to)| format!("--cast={from}={to}"))
            .collect();
        let mut args: Vec<&str> = casts.iter().map(String::as_str).collect();
        args.extend(["--accept", "type-cast:*", "--accept", "number-range:*"]);
        let finished = lab.copy(&source, &target, &args).await;
        assert!(finished.to_string().contains("m.day"), "{finished}");
        let query = "SELECT count(*) = 1 FROM m WHERE v BETWEEN 0.09999 AND 0.10001 AND n = 3 AND big = \
                    9007199254740992 AND at = '2024-01-02 03:04:05' AND day = '2024-01-02'";
        assert_eq!(target.query_bool(query).await, Ok(true), "{to:?}");
    }
}

/// One table is renamed to the name of another, which gets either the first table's name or a new
/// one.
#[tokio::test(flavor = "multi_thread")]
async fn renames_can_swap_or_reuse_table_names() {
    let dir = TestDir::new();
    let source = dir.file("shop.db");
    let shop = "CREATE TABLE item (id INTEGER PRIMARY KEY, a TEXT);
        CREATE TABLE item_new (id INTEGER PRIMARY KEY, b TEXT);
        CREATE TABLE part (id INTEGER PRIMARY KEY, item INTEGER REFERENCES item (id));
        INSERT INTO item VALUES (1, 'old'); INSERT INTO item_new VALUES (1, 'new');
        INSERT INTO part VALUES (7, 1);";
    dataset::sqlite_exec(&source, shop).await;
    for old in ["item_old", "item_new"] {
        let target = dir.file(&format!("to_{old}.db"));
        let rules = format!(
            "[[table]]\nname = \"item\"\nrename = \"{old}\"\n[[table]]\nname = \"item_new\"\nrename = \"item\"\n"
        );
        let urls = (format!("sqlite:{source}"), format!("sqlite:{target}"));
        let file = write_job_file(&dir, &urls.0, &urls.1, &rules);
        clone(&dir, &file, old).ok().await;
        let all = format!("SELECT a FROM {old} UNION ALL SELECT b FROM item");
        assert_eq!(sqlite_rows(&target, &all).await, ["old", "new"]);
        let refers = "SELECT \"table\" FROM pragma_foreign_key_list('part')";
        assert_eq!(sqlite_rows(&target, refers).await, [old]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_sqlite_backup_equals_a_direct_copy() {
    const LOG: &str = "CREATE TABLE log (what TEXT, n INT, day DATE);
        INSERT INTO log VALUES (' a ', 1, '2026-12-28'), ('gone', 2, NULL), ('b ', 3, 20261228), ('c', 4, 1.5);
        DELETE FROM log WHERE n = 2";
    const TRIM: &str = "[[table]]\nname = 'log'\n[[table.column]]\nname = 'what'\ntrim = 'both'\n";
    let dir = TestDir::new();
    dataset::sqlite_exec(&dir.file("log.db"), LOG).await;
    let file = format!("sqlite:{}", dir.file("log.db"));
    let archive = format!("file://{}", dir.file("archive"));
    let backup = write_job_file(&dir, &file, &archive, "");
    clone(&dir, &backup, "backup").ok().await;
    let cases: [(&str, &str, &[&str]); 3] = [
        ("rule", TRIM, &[]),
        ("cast", "", &["--cast", "int=bigint"]),
        (
            "append",
            "",
            &["--target-mode", "append", "--verify", "none"],
        ),
    ];
    for (case, rules, options) in cases {
        let mut results = Vec::new();
        for (no, source) in [&file, &archive].into_iter().enumerate() {
            let name = format!("{case}-{no}");
            let target = dir.file(&format!("{name}.db"));
            if case == "append" {
                dataset::sqlite_exec(&target, LOG).await;
            }
            let job = write_job_file(&dir, source, &format!("sqlite:{target}"), rules);
            clone(&dir, &job, &name).args(options).ok().await;
            let all = "SELECT sql FROM sqlite_schema UNION ALL \
                       SELECT quote(what) || quote(n) || quote(day) FROM log ORDER BY 1";
            results.push(sqlite_rows(&target, all).await);
        }
        assert_eq!(results[0], results[1], "{case}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_indexes_survive_renames() {
    const TABLES: [&str; 7] = [
        "CREATE TABLE t (id int PRIMARY KEY, mail varchar(9) UNIQUE, n int CHECK (n > 0), x varchar(9))",
        "CREATE UNIQUE INDEX some_x ON t (lower(x)) WHERE n > 1",
        "INSERT INTO t VALUES (1, 'a', 2, 'x')",
        "CREATE TABLE u (id int PRIMARY KEY, mail varchar(9) UNIQUE, x varchar(9), gone int UNIQUE)",
        "CREATE UNIQUE INDEX any_x ON u (lower(x))",
        "CREATE INDEX by_both ON u (x, mail)",
        "INSERT INTO u VALUES (1, 'a', 'x', 1)",
    ];
    const NAMES: &str = "[[table]]\nname = 't'\nrename = 'Other t'\n[[table]]\nname = 'u'\n\
        [[table.column]]\nname = 'mail'\nrename = 'email'\n[[table.column]]\nname = 'gone'\ndrop = true\n";
    let kinds = [Kind::Postgres, Kind::Sqlite];
    let lab = TestEnv::new(&kinds).await.expect("available");
    for (from, to) in kinds
        .into_iter()
        .flat_map(|from| kinds.map(|to| (from, to)))
    {
        let (source, target) = (
            lab.database(from, "named").await,
            lab.database(to, "renamed").await,
        );
        source.exec(&TABLES).await;
        let job = write_job_file(&lab.dir, &source.url, &target.url, NAMES);
        clone(&lab.dir, &job, &format!("{from:?}-{to:?}"))
            .ok()
            .await;
        let mut refused = vec![
            "\"Other t\" VALUES (2, 'a', 1, 'y')",
            "\"Other t\" VALUES (2, 'b', 0, 'y')",
            "u VALUES (2, 'a', 'y')",
        ];
        if from == to {
            refused.extend([
                "\"Other t\" VALUES (2, 'b', 2, 'X')",
                "u VALUES (2, 'b', 'X')",
            ]);
        }
        for row in refused {
            let insert = format!("INSERT INTO {row}");
            let result = if to == Kind::Sqlite {
                let mut conn = sqlx::SqliteConnection::connect(&target.url)
                    .await
                    .expect("opened");
                let done = sqlx::query(sqlx::AssertSqlSafe(insert))
                    .execute(&mut conn)
                    .await;
                done.map(|_| true).map_err(|error| error.to_string())
            } else {
                target.query_bool(&insert).await
            };
            assert!(
                result.is_err_and(|why| why.contains("constraint")),
                "{from:?} to {to:?}: {row}"
            );
        }
        target
            .exec(&["INSERT INTO \"Other t\" VALUES (2, 'b', 1, 'X')"])
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_of_mariadb_stay_unless_their_column_is_renamed_or_masked() {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "parted").await;
    source
        .exec(&["CREATE TABLE t (p int, n int) PARTITION BY HASH (p) PARTITIONS 2"])
        .await;
    let (rename, mask) = ("rename = 'x'", "mask = { redact = 'x' }");
    for (column, change, partitions) in [("n", rename, 2), ("p", rename, 0), ("p", mask, 0)] {
        let target = lab.database(Kind::Mariadb, "parted_copy").await;
        let rule =
            format!("[[table]]\nname = 't'\n[[table.column]]\nname = '{column}'\n{change}\n");
        let job = write_job_file(&lab.dir, &source.url, &target.url, &rule);
        let done = clone(&lab.dir, &job, &target.name).ok().await;
        assert_eq!(
            done.stdout.contains("table partitioning is omitted"),
            partitions == 0,
            "{done}"
        );
        let has = format!(
            "SELECT count(partition_name) = {partitions} FROM information_schema.partitions WHERE table_schema = database()"
        );
        assert_eq!(target.query_bool(&has).await, Ok(true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuilt_sqlite_table_keeps_its_collations_and_conflict_clauses() {
    const TABLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY ON CONFLICT REPLACE AUTOINCREMENT, \
        mail TEXT COLLATE NOCASE UNIQUE ON CONFLICT IGNORE, n INT NOT NULL ON CONFLICT REPLACE DEFAULT 7, \
        code TEXT, CONSTRAINT padded UNIQUE (code COLLATE RTRIM) ON CONFLICT IGNORE); \
        INSERT INTO t VALUES (1, 'A@x', 1, 'a'), (2, 'b@x', 2, 'b'), (3, NULL, 3, NULL); DELETE FROM t WHERE id = 3";
    const WRITES: &str = "INSERT INTO t VALUES (2, 'c@x', NULL, 'c'), (8, 'a@X', 0, 'd'), (9, 'e@x', 0, 'a  '); \
        INSERT INTO t VALUES (NULL, 'f@x', 4, 'f')";
    let dir = TestDir::new();
    let paths = [dir.file("source.db"), dir.file("target.db")];
    dataset::sqlite_exec(&paths[0], TABLE).await;
    let [source, target] = paths.each_ref().map(|path| format!("sqlite:{path}"));
    let rules = "[[table]]\nname = 't'\ncolumn = [{ name = 'mail', rename = 'email' }, { name = 'n', cast = 'bigint' }]";
    let job = write_job_file(&dir, &source, &target, rules);
    clone(&dir, &job, "state").ok().await;
    let mut rows = Vec::new();
    for path in &paths {
        dataset::sqlite_exec(path, WRITES).await;
        rows.push(sqlite_rows(path, "SELECT * FROM t ORDER BY id").await);
    }
    assert_eq!(rows[0].len(), 3);
    assert_eq!(rows[1], rows[0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_check_constraints_follow_a_renamed_column() {
    const TABLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, mail TEXT CHECK (t.mail GLOB '*@*' OR mail = 'mail'), n INT UNIQUE)";
    let expected = "SELECT name FROM sqlite_master WHERE instr(sql, '\"u\".\"email\" GLOB ''*@*'' OR \"email\" = ''mail''')";
    // The first table is altered, and the second is created from its column list.
    for other in ["", ", { name = 'n', drop = true }"] {
        let dir = TestDir::new();
        let paths = [dir.file("source.db"), dir.file("target.db")];
        dataset::sqlite_exec(&paths[0], TABLE).await;
        let [source, target] = paths.each_ref().map(|path| format!("sqlite:{path}"));
        let rules = format!(
            "[[table]]\nname = 't'\nrename = 'u'\ncolumn = [{{ name = 'mail', rename = 'email' }}{other}]"
        );
        let job = write_job_file(&dir, &source, &target, &rules);
        let output = clone(&dir, &job, "state").ok().await.to_string();
        assert!(!output.contains("GLOB"), "{output}");
        assert_eq!(sqlite_rows(&paths[1], expected).await, ["u"]);
    }
}
