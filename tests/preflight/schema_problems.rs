//! Schema problems that would otherwise surface after the copy are either reported by `check` and
//! `plan` or do not stop the job. Following a remedy must not lead to a second error.

use test_support::accounts::use_superuser;
use test_support::oracle::row_diff::{self, CompareMode};
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

use crate::faults::fixture::server_control::query_strings;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, v int)";

async fn create_databases(from: Kind, to: Kind) -> Option<(TestEnv, Database, Database)> {
    let lab = TestEnv::new(&[from, to]).await?;
    let source = lab.database(from, "foreseen").await;
    let target = lab.database(to, "foreseen_copy").await;
    source.exec(&[TABLE, "INSERT INTO t VALUES (1, 1)"]).await;
    Some((lab, source, target))
}

/// Asserts that `check`, `plan` and `clone` all fail with each of `words`, and that the target has
/// no table `t`.
async fn assert_rejected_early(
    lab: &TestEnv,
    source: &Database,
    target: &Database,
    words: &[&str],
) {
    let sterna = |command| Sterna::new(lab.dir.path(), &[command, &source.url, &target.url]);
    for command in [
        sterna("check"),
        sterna("plan"),
        lab.clone(source, target, &[]),
    ] {
        let output = command.run().await;
        assert_eq!(output.code, 8, "{output}");
        for word in words {
            assert!(output.to_string().contains(word), "{word}: {output}");
        }
    }
    let tables = row_diff::tables(target, CompareMode::Meaning).await;
    assert!(tables.iter().all(|table| table.name != "t"));
}

#[tokio::test(flavor = "multi_thread")]
async fn index_and_constraint_name_conflicts_are_rejected() {
    let index = "CREATE INDEX taken ON t (v)";
    let key = "ALTER TABLE t ADD CONSTRAINT taken FOREIGN KEY (v) REFERENCES t (id)";
    for (from, to, part, word) in [
        (Kind::Postgres, Kind::Postgres, "", "index name t_pkey"),
        (Kind::Mariadb, Kind::Postgres, index, "index name taken"),
        (Kind::Postgres, Kind::Mariadb, key, "foreign key name taken"),
        (Kind::Sqlite, Kind::Sqlite, index, "index name taken"),
    ] {
        let (lab, source, target) = create_databases(from, to).await.expect("available");
        let parts: Vec<&str> = [part].into_iter().filter(|sql| !sql.is_empty()).collect();
        source.exec(&parts).await;
        target
            .exec(&[&[TABLE], &parts[..], &["ALTER TABLE t RENAME TO old"]].concat())
            .await;
        assert_rejected_early(&lab, &source, &target, &[word, "table old already uses"]).await;
    }
}

/// The source's catalog is edited to name an extension and a locale that no machine has.
#[tokio::test(flavor = "multi_thread")]
async fn missing_extension_and_locale_are_rejected() {
    let (lab, source, target) = create_databases(Kind::Postgres, Kind::Postgres)
        .await
        .expect("available");
    source
        .exec(&[
            "CREATE EXTENSION citext",
            "UPDATE pg_extension SET extname = 'elsewhere' WHERE extname = 'citext'",
            "CREATE COLLATION local (locale = 'C')",
            "UPDATE pg_collation SET collcollate = 'xx_XX', collctype = 'xx_XX' WHERE collname = 'local'",
        ])
        .await;
    assert_rejected_early(
        &lab,
        &source,
        &target,
        &["install extension elsewhere", "xx_XX"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicting_target_view_is_rejected() {
    let (lab, source, target) = create_databases(Kind::Postgres, Kind::Postgres)
        .await
        .expect("available");
    source.exec(&["CREATE VIEW w AS SELECT v FROM t"]).await;
    target.exec(&["CREATE VIEW w AS SELECT 1"]).await;
    assert_rejected_early(
        &lab,
        &source,
        &target,
        &["view w already exists on the target"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_with_unmigrated_dependencies_are_reported() {
    let (lab, source, target) = create_databases(Kind::Postgres, Kind::Postgres)
        .await
        .expect("available");
    let operator = "CREATE OPERATOR === (leftarg = int, rightarg = int, function = int4eq)";
    source
        .exec(&[
            "CREATE FOREIGN DATA WRAPPER none; CREATE SERVER far FOREIGN DATA WRAPPER none",
            "CREATE FOREIGN TABLE far (a text) SERVER far",
            "CREATE VIEW near AS SELECT * FROM far; CREATE VIEW nearer AS SELECT * FROM near",
            "CREATE TABLE u (id int PRIMARY KEY)",
            "CREATE FUNCTION of_u() RETURNS SETOF u LANGUAGE sql AS 'SELECT * FROM u'",
            "CREATE LANGUAGE own HANDLER plpgsql_call_handler",
            "CREATE FUNCTION own() RETURNS trigger LANGUAGE own AS 'BEGIN RETURN NEW; END'",
            "CREATE TRIGGER own BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION own()",
            operator,
            "CREATE VIEW one AS SELECT * FROM t WHERE id === 1; CREATE VIEW plain AS SELECT * FROM t",
        ])
        .await;
    target.exec(&[operator]).await;
    let ended = lab.copy(&source, &target, &["-x", "u"]).await;
    for note in [
        "view near is not migrated: it depends on foreign table far",
        "view nearer is not migrated: it depends on view near",
        "function of_u() depends on table u",
        "function own() is not migrated: it depends on language own",
        "trigger own on t is not migrated: it depends on function own()",
    ] {
        assert!(ended.stdout.contains(note), "{note}: {ended}");
    }
    assert!(!ended.stdout.contains("plain"), "{ended}");
    let query = "SELECT (SELECT count(*) FROM one) = (SELECT count(*) FROM plain)";
    assert_eq!(target.query_bool(query).await, Ok(true));
}

/// A table depends on the operator, and the cast lets JDBC clients write strings to an enum column.
#[tokio::test(flavor = "multi_thread")]
async fn operators_and_casts_migrate_without_a_public_schema() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "operators").await;
    let target = lab.database(Kind::Postgres, "operators_copy").await;
    source
        .exec(&[
            "DROP SCHEMA public; CREATE SCHEMA app; CREATE TYPE app.mood AS ENUM ('calm')",
            "CREATE CAST (varchar AS app.mood) WITH INOUT AS IMPLICIT",
            "CREATE OPERATOR app.=== (leftarg = int, rightarg = int, function = int4eq, commutator = OPERATOR(app.===), \
             negator = OPERATOR(app.!==), restrict = eqsel)",
            "CREATE OPERATOR app.!== (leftarg = int, rightarg = int, function = int4ne)",
            "CREATE TABLE app.t (id int PRIMARY KEY CHECK (id OPERATOR(app.!==) 0), mood app.mood)",
        ])
        .await;
    lab.copy(&source, &target, &[]).await;
    let insert = "INSERT INTO app.t VALUES (1, 'calm'::varchar) RETURNING id OPERATOR(app.===) 1";
    assert_eq!(target.query_bool(insert).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_source_view_is_reported() {
    let (lab, source, target) = create_databases(Kind::Mariadb, Kind::Mariadb)
        .await
        .expect("available");
    source
        .exec(&[
            "CREATE TABLE gone (id int)",
            "CREATE VIEW stale AS SELECT * FROM gone",
            "CREATE VIEW above AS SELECT * FROM stale",
            "CREATE VIEW whole AS SELECT * FROM t",
            "DROP TABLE gone",
        ])
        .await;
    let ended = lab.copy(&source, &target, &[]).await;
    assert!(ended.stdout.contains("view stale is invalid"), "{ended}");
    assert!(!ended.stdout.contains("view whole"), "{ended}");
    let query = "SELECT count(*) = (SELECT count(*) FROM t) FROM whole";
    assert_eq!(target.query_bool(query).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_current_time_defaults_are_translated() {
    for (to, now) in [
        (Kind::Postgres, "extract(epoch FROM now())"),
        (Kind::Mariadb, "unix_timestamp()"),
    ] {
        let (lab, source, target) = create_databases(Kind::Sqlite, to).await.expect("available");
        let table = "CREATE TABLE d (id integer PRIMARY KEY, a text NOT NULL DEFAULT CURRENT_TIMESTAMP, b text NOT NULL \
                     DEFAULT (datetime('now')), day text NOT NULL DEFAULT (date('now')), c integer NOT NULL DEFAULT \
                     (strftime('%s', 'now')), e integer NOT NULL DEFAULT (unixepoch()))";
        source.exec(&[table]).await;
        lab.copy(&source, &target, &[]).await;
        target.exec(&["INSERT INTO d (id) VALUES (1)"]).await;
        let filled = format!(
            "SELECT a = b AND a LIKE '2___-__-__ __:__:__' AND day LIKE '2___-__-__' AND c = e AND abs({now} - c) < 600 \
             FROM d"
        );
        assert_eq!(target.query_bool(&filled).await, Ok(true), "{to:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql_only_defaults_are_translated_or_reported() {
    let Some((lab, source, target)) = create_databases(Kind::Mysql9, Kind::Mariadb).await else {
        return;
    };
    let own = "CREATE TABLE d (id int PRIMARY KEY, a binary(16) DEFAULT (uuid_to_bin(uuid())), \
               b int DEFAULT (is_uuid('x')))";
    source.exec(&[own]).await;
    let ended = lab
        .copy(&source, &target, &["--accept=changed-results:d.b"])
        .await;
    assert!(ended.stdout.contains("d.b: the default"), "{ended}");
    target.exec(&["INSERT INTO d (id) VALUES (1), (2)"]).await;
    assert_eq!(
        target
            .query_bool("SELECT count(DISTINCT a) = 2 FROM d")
            .await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn libraries_migrate_with_their_routines() {
    let Some((lab, source, target)) = create_databases(Kind::Mysql9, Kind::Mysql9).await else {
        return;
    };
    source
        .exec(&[
            "CREATE LIBRARY l LANGUAGE JAVASCRIPT AS 'export function f(n) { return n }'",
            "CREATE FUNCTION f(n int) RETURNS int DETERMINISTIC LANGUAGE JAVASCRIPT USING (l) AS 'return l.f(n)'",
        ])
        .await;
    lab.copy(&source, &target, &[]).await;
    let own = "SELECT library_schema = DATABASE() FROM information_schema.routine_libraries WHERE routine_schema = \
               DATABASE()";
    assert_eq!(target.query_bool(own).await, Ok(true));
}

/// The target column was created as NOT NULL before the zero date was found.
#[tokio::test(flavor = "multi_thread")]
async fn loss_to_null_can_be_accepted_after_the_job_stopped() {
    const ACCEPT: [&str; 2] = ["--accept", "zero-date:post.at"];
    for (options, more) in [
        (&[][..], &[][..]),
        (&["--no-replay"], &["--target-mode", "recreate"]),
    ] {
        let (lab, source, target) = create_databases(Kind::Mariadb, Kind::Postgres)
            .await
            .expect("available");
        source
            .exec(&[
                "SET sql_mode = ''",
                "CREATE TABLE post (id int PRIMARY KEY, at date NOT NULL)",
                "INSERT INTO post VALUES (1, '0000-00-00'), (2, '2020-02-02')",
            ])
            .await;
        let state = lab.dir.file("state");
        let clone = || {
            let clone = Sterna::new(lab.dir.path(), &["clone", &source.url, &target.url]);
            clone.args(&["--state-dir", &state]).args(options)
        };
        let advice = [&ACCEPT[..], more].concat();
        let stopped = clone().run().await;
        assert!(
            stopped.stderr.contains(&format!("{}: ", advice.join(" "))),
            "{stopped}"
        );
        clone().args(&advice).ok().await;
        let all =
            "SELECT count(*) = 2 AND count(at) = 1 AND (SELECT count(*) FROM t) = 1 FROM post";
        assert_eq!(target.query_bool(all).await, Ok(true));
    }
}

/// A violated CHECK stops the job and a violated foreign key does not. Both are reported before the
/// copy.
#[tokio::test(flavor = "multi_thread")]
async fn source_constraint_violations_are_reported() {
    let key = "CREATE TABLE c (id int PRIMARY KEY, t int, CONSTRAINT c_t FOREIGN KEY (t) REFERENCES t (id))";
    let positive = "ALTER TABLE c ADD CHECK (id > 0)";
    for (from, disable_checks, id) in [
        (
            Kind::Mariadb,
            "SET foreign_key_checks = 0, check_constraint_checks = 0",
            -4,
        ),
        (Kind::Mysql9, "SET foreign_key_checks = 0", 4),
        (Kind::Postgres, "SET session_replication_role = replica", 4),
    ] {
        let Some((lab, source, target)) = create_databases(from, Kind::Postgres).await else {
            continue;
        };
        let output = async |command| {
            let sterna = Sterna::new(lab.dir.path(), &[command, &source.url, &target.url]);
            sterna.args(&["-o", "json"]).run().await.stdout
        };
        let valid = "INSERT INTO c VALUES (1, 1), (2, NULL)";
        source.exec(&[key, positive, valid]).await;
        let clean = output("plan").await;
        assert!(
            !clean.contains("rows violate") && !clean.contains("row violates"),
            "{clean}"
        );
        let broken = format!("INSERT INTO c VALUES (3, 9), ({id}, 9)");
        source.exec(&[disable_checks, &broken]).await;
        for command in ["check", "plan"] {
            let output = output(command).await;
            assert!(
                output.contains("2 rows violate foreign key c_t of table c"),
                "{output}"
            );
            assert_eq!(
                output.contains("1 row violates the constraint CHECK"),
                id < 0,
                "{output}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn definitions_invalid_in_the_other_mysql_flavor_are_rejected() {
    for (from, to, column) in [
        (Kind::Mariadb, Kind::Mysql9, "c datetime AS (now())"),
        (
            Kind::Mysql9,
            Kind::Mariadb,
            "c int AS (json_value(j, '$.a' RETURNING signed))",
        ),
    ] {
        let Some((lab, source, target)) = create_databases(from, to).await else {
            return;
        };
        let odd = format!("CREATE TABLE odd (id int PRIMARY KEY, j json, {column})");
        source.exec(&[odd]).await;
        assert_rejected_early(
            &lab,
            &source,
            &target,
            &["definitions", "table odd: ", "-x odd"],
        )
        .await;
        lab.copy(&source, &target, &["-x", "odd"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_are_excluded_by_kind_and_name() {
    let (lab, source, target) = create_databases(Kind::Postgres, Kind::Postgres)
        .await
        .expect("available");
    source
        .exec(&[
            "CREATE MATERIALIZED VIEW old_two AS SELECT 2",
            "CREATE VIEW new_one AS SELECT 3",
            "CREATE VIEW old_one AS TABLE new_one",
        ])
        .await;
    let without = lab.clone(&source, &target, &["-x", "view new_one"]);
    let needed = without.run().await;
    assert!(
        needed.code == 8 && needed.stderr.contains("-x 'view old_one'"),
        "{needed}"
    );
    let args = [
        "-x",
        "view old_*",
        "-x",
        "materialized view *",
        "-x",
        "*_one",
    ];
    let output = lab.clone(&source, &target, &args).ok().await.to_string();
    assert!(output.contains("view old_one is excluded"), "{output}");
    assert_eq!(
        output
            .matches("has no effect: no source table matches it")
            .count(),
        1,
        "{output}"
    );
    let views =
        "SELECT string_agg(relname, ' ') FROM pg_class WHERE relname ~ '^(old|new)_(one|two)'";
    assert_eq!(query_strings(&target, views).await, ["new_one"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_table_is_planned_again() {
    let (lab, source, target) = create_databases(Kind::Postgres, Kind::Postgres)
        .await
        .expect("available");
    source.exec(&["ALTER TABLE t ADD odd int"]).await;
    target
        .exec(&[
            "CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN IF EXISTS (SELECT FROM \
             pg_attribute WHERE attname = 'odd') THEN RAISE feature_not_supported; END IF; END $$",
            "CREATE EVENT TRIGGER refuse ON ddl_command_end EXECUTE FUNCTION refuse()",
        ])
        .await;
    let clone = || lab.clone(&source, &target, &["--target-mode", "recreate"]);
    let refused = clone().run().await;
    assert!(refused.stderr.contains("or change the source"), "{refused}");
    source.exec(&["ALTER TABLE t DROP odd"]).await;
    clone().ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_tables_are_reported_before_any_is_created() {
    let lab = TestEnv::new(&[Kind::Postgres, Kind::Mariadb])
        .await
        .expect("available");
    let source = lab.database(Kind::Postgres, "unfit").await;
    let target = lab.database(Kind::Mariadb, "unfit_copy").await;
    let wide = |name: &str, count, sql_type: &str| {
        let columns: String = (0..count).map(|no| format!(", c{no} {sql_type}")).collect();
        format!("CREATE TABLE {name} (id int PRIMARY KEY{columns})")
    };
    let tables = [
        &wide("address", 45, "varchar(50) DEFAULT repeat('😀', 50)"),
        "INSERT INTO address (id) VALUES (1)",
        &wide("figures", 300, "numeric"),
        "CREATE TABLE inner_name (\"DB_ROW_ID\" int)",
        "CREATE TABLE bare ()",
    ];
    source.exec(&tables).await;
    for (args, why) in [
        (&[][..], "bare has no column"),
        (&["-x", "bare"], "-x figures -x inner_name"),
    ] {
        let refused = lab.clone(&source, &target, args).run().await;
        assert!(
            refused.code == 8 && refused.stderr.contains(why),
            "{refused}"
        );
    }
    let empty =
        "SELECT count(*) = 0 FROM information_schema.tables WHERE table_schema = DATABASE()";
    assert_eq!(target.query_bool(empty).await, Ok(true));
    lab.copy(
        &source,
        &target,
        &["-t", "address", "--accept=changed-results:address.c*"],
    )
    .await;
    let intact = "SELECT c0 = repeat('😀', 50) AND c44 = c0 FROM address";
    assert_eq!(target.query_bool(intact).await, Ok(true));
}

/// This happens when a database is copied to another database on the same server.
#[tokio::test(flavor = "multi_thread")]
async fn missing_definer_privileges_are_reported_with_a_grant() {
    let (lab, source, target) = create_databases(Kind::Mariadb, Kind::Mariadb)
        .await
        .expect("available");
    use_superuser(lab.dir.path(), "reads the grants of another account");
    let setup = [
        "CREATE OR REPLACE USER definer_of_views",
        &format!("GRANT ALL ON `{}`.* TO definer_of_views", source.name),
        "CREATE DEFINER = definer_of_views VIEW one AS SELECT id FROM t",
        "CREATE DEFINER = definer_of_views VIEW two AS SELECT id FROM one",
    ];
    source.exec(&setup).await;
    let check = || {
        Sterna::new(
            lab.dir.path(),
            &["check", &source.url, &target.url, "-o", "json"],
        )
    };
    let grant = format!(
        "GRANT SELECT, EXECUTE ON `{}`.* TO `definer_of_views`@`%`",
        target.name
    );
    let found = check().run().await;
    assert!(found.stdout.contains(&grant), "{found}");
    target.exec(&[&grant]).await;
    assert!(!check().run().await.stdout.contains(&grant));
    lab.copy(&source, &target, &[]).await;
    assert_eq!(
        target
            .query_bool("SELECT count(*) = (SELECT count(*) FROM t) FROM two")
            .await,
        Ok(true)
    );
    target.exec(&["DROP USER definer_of_views"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn translated_check_accepts_every_source_row() {
    let table = [
        "CREATE TABLE film (id int PRIMARY KEY, stars decimal(30,10) CHECK (stars <= 10), w smallint, h smallint,
            net decimal(9,2), tax decimal(9,2), total decimal(9,2), CHECK (net + tax = total), CHECK (w * h > 0))",
        "INSERT INTO film VALUES (1, 9, 1920, 1080, 0.1, 0.2, 0.3)",
    ];
    for to in [Kind::Sqlite, Kind::Postgres] {
        let (lab, source, target) = create_databases(Kind::Mariadb, to)
            .await
            .expect("available");
        source.exec(&table).await;
        let accept = "--accept=omitted-integrity:CONSTRAINT_1 on film";
        let report = lab.copy(&source, &target, &["-o", "json", accept]).await;
        let is_left_out =
            ["`stars` <=", "`w` *", "`net` +"].map(|check| report.stdout.contains(check));
        assert_eq!(is_left_out, [false, false, to == Kind::Sqlite], "{report}");
    }
}

/// For example, Android defines the collation LOCALIZED.
#[tokio::test(flavor = "multi_thread")]
async fn sqlite_cdc_supports_application_collations_and_functions() {
    let (lab, source, target) = create_databases(Kind::Sqlite, Kind::Postgres)
        .await
        .expect("available");
    let setup = [
        "PRAGMA journal_mode = WAL",
        "CREATE TABLE names (id integer PRIMARY KEY, v text COLLATE NOCASE UNIQUE)",
        "INSERT INTO names VALUES (1, 'a')",
        "CREATE TABLE made (twice int AS (id * 2), id integer PRIMARY KEY, v text DEFAULT (own()))",
        "PRAGMA writable_schema = ON",
        "UPDATE sqlite_master SET sql = replace(sql, 'NOCASE', 'LOCALIZED')",
    ];
    source.exec(&setup).await;
    let accept = "--accept=changed-results:made.v";
    lab.follow_until_synced(&source, &target, &[accept]).await;
    source.exec(&["INSERT INTO made VALUES (2, 'a')"]).await;
    lab.follow(&source, &target, &["--complete", accept])
        .ok()
        .await;
    let both = "SELECT twice = 4 FROM made JOIN names USING (v)";
    assert_eq!(target.query_bool(both).await, Ok(true));
}
