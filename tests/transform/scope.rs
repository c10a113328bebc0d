//! A job verifies, repairs and replaces only the rows that it owns, and its filter selects the same
//! rows in SQL as in CEL.

use test_support::processes::cluster::Cluster;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, Sterna, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

const KINDS: [Kind; 3] = [Kind::Sqlite, Kind::Postgres, Kind::Mariadb];
const TABLE: &str = "CREATE TABLE t (id integer PRIMARY KEY, tenant int, v int)";
const OTHER_TENANTS: &str = "INSERT INTO t VALUES (3, 9, 0), (4711, NULL, 0)";
const FILTER: [&str; 2] = ["--set", "table=[{ name = 't', filter = 'tenant == 1' }]"];
const APPEND: [&str; 2] = ["--target-mode", "append"];
const RENAME_COLUMN: &str = "ALTER TABLE t RENAME COLUMN v TO w";
/// Leaves one missing, one different and one extra row of tenant 1.
const DAMAGE: [&str; 2] = [
    "UPDATE t SET id = 5 WHERE id = 1",
    "UPDATE t SET v = 7 WHERE id = 2",
];

async fn tenants(kind: Kind) -> (TestEnv, Database, Database) {
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let source = lab.database(kind, "tenants").await;
    let target = lab.database(kind, "tenants_copy").await;
    if kind == Kind::Sqlite {
        source.exec(&["PRAGMA journal_mode = WAL"]).await;
    }
    source
        .exec(&[
            TABLE,
            "INSERT INTO t VALUES (1, 1, 0), (2, 1, 0), (3, 2, 0)",
        ])
        .await;
    (lab, source, target)
}

/// Asserts that a table has exactly the rows with these ids, all undamaged.
async fn assert_rows(database: &Database, table: &str, ids: &str) {
    let rows = ids.split(',').count();
    let sql = format!(
        "SELECT count(*) = {rows} AND count(CASE WHEN id IN ({ids}) AND v = 0 THEN 1 END) = {rows} FROM {table}"
    );
    assert_eq!(
        database.query_bool(&sql).await,
        Ok(true),
        "{:?}: {sql}",
        database.kind
    );
}

fn command(lab: &TestEnv, verb: &str, source: &Database, target: &Database) -> Sterna {
    Sterna::new(lab.dir.path(), &[verb, &source.url, &target.url])
}

async fn verify_and_repair(lab: &TestEnv, verify: Sterna) {
    let plan = lab.dir.file("repair.json");
    let verified = verify.args(&["--plan", &plan]).run().await;
    assert!(verified.stderr.contains("ST6001"), "{verified}");
    Sterna::new(lab.dir.path(), &["repair", "--plan", &plan])
        .env("XDG_STATE_HOME", &lab.dir.file("home"))
        .args(&[
            "--only",
            "missing",
            "--only",
            "extra",
            "--only",
            "different",
        ])
        .ok()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn filters_select_the_same_rows_in_sql() {
    const ROWS: &str = "(1, 1, 'eu', 0), (2, -3, 'EU', 0), (3, NULL, 'eu ', 0), (4, 4, NULL, 0), \
                        (5, 0, 'o''é?$$', 0)";
    let filters = [
        (r#"s == "eu""#, "1"),
        (r#"s != "eu" && n != 0"#, "2, 3, 4"),
        (r#"row["s"] in ["o'é?$$", "\\", null]"#, "4, 5"),
        (r#"n != null && n % 2 == -1 || s == "'\\""#, "2"),
        ("!(n == null || 1 <= n)", "2, 5"),
    ];
    for kind in KINDS {
        let (lab, source, target) = tenants(kind).await;
        let text = if kind == Kind::Sqlite {
            "text COLLATE NOCASE"
        } else {
            "varchar(9)"
        };
        let mut rules = Vec::new();
        for (no, (filter, _)) in filters.iter().enumerate() {
            let create =
                format!("CREATE TABLE f{no} (id integer PRIMARY KEY, n int, s {text}, v int)");
            source
                .exec(&[create, format!("INSERT INTO f{no} VALUES {ROWS}")])
                .await;
            rules.push(format!("{{ name = 'f{no}', filter = '''{filter}''' }}"));
        }
        let rules = format!("table=[{}]", rules.join(", "));
        let options = ["-t", "f*", "--set", &rules, "-o", "json"];
        let plan = command(&lab, "plan", &source, &target)
            .args(&options)
            .ok()
            .await
            .json();
        lab.copy(&source, &target, &options).await;
        for (no, (_, ids)) in filters.iter().enumerate() {
            assert_rows(&target, &format!("f{no}"), ids).await;
            let condition = plan["tables"][no]["scope"]["target"]["condition"]
                .as_str()
                .expect("an SQL form");
            source
                .exec(&[format!("DELETE FROM f{no} WHERE NOT {condition}")])
                .await;
            assert_rows(&source, &format!("f{no}"), ids).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_that_arrive_later_are_left_alone() {
    let (lab, source, target) = tenants(Kind::Postgres).await;
    let job = || lab.follow(&source, &target, &FILTER);
    let mut running = job().env("XDG_STATE_HOME", &lab.dir.file("home")).spawn();
    running.wait_output("in sync", short_wait()).await;
    target.exec(&[OTHER_TENANTS, DAMAGE[0], DAMAGE[1]]).await;
    verify_and_repair(
        &lab,
        command(&lab, "verify", &source, &target).args(&FILTER),
    )
    .await;
    running.signal("INT");
    running.finish(short_wait()).await;
    for mode in ["truncate", "recreate", "append"] {
        let refused = lab
            .clone(&source, &target, &FILTER)
            .args(&["--target-mode", mode])
            .run()
            .await;
        assert!(refused.stderr.contains("ST3001"), "{refused}");
    }
    source.exec(&[RENAME_COLUMN]).await;
    let mut reloading = job().args(&["--drift", "apply"]).spawn();
    reloading
        .wait_output("outside the job's scope", short_wait())
        .await;
    reloading.kill().await;
    job().args(&["--cancel"]).ok().await;
    assert_rows(&target, "t", "1, 2, 3, 4711").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_in_a_shared_table_is_resynced_and_verified() {
    for kind in KINDS {
        let (lab, source, target) = tenants(kind).await;
        target.exec(&[TABLE, OTHER_TENANTS]).await;
        let options = [FILTER, APPEND].concat();
        lab.follow_until_synced(&source, &target, &options).await;
        target.exec(&DAMAGE).await;
        lab.follow(&source, &target, &options)
            .args(&["--resync", "--complete"])
            .ok()
            .await;
        assert_rows(&target, "t", "1, 2, 3, 4711").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_deletes_only_rows_that_the_job_claimed() {
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    let job =
        "mode = 'append'\noverwrite_active = true\n[[table]]\nname = 't'\nfilter = 'tenant == 1'";
    // A row that matches the filter before the job starts leaves the ownership unknown.
    for (name, tenant, ids) in [("claimed", 9, "1, 2, 8"), ("unknown", 1, "1, 2, 5, 8")] {
        let (lab, source, target) = tenants(Kind::Sqlite).await;
        target
            .exec(&[TABLE, &format!("INSERT INTO t VALUES (8, {tenant}, 0)")])
            .await;
        let file = cluster.job_file(name, &source.url, &target.url, job);
        let applied = cluster
            .sterna(&["apply", "-f", &file, "--wait-for", "Completed"])
            .run()
            .await;
        assert_eq!(applied.code, 0, "{applied}");
        target.exec(&DAMAGE).await;
        verify_and_repair(&lab, cluster.sterna(&["verify", "-j", name])).await;
        assert_rows(&target, "t", ids).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_stops_at_the_key_of_another_tenant() {
    for kind in KINDS {
        let (lab, source, target) = tenants(kind).await;
        source
            .exec(&["INSERT INTO t VALUES (4711, 1, 1), (5000, 1, 1)"])
            .await;
        target.exec(&[TABLE, OTHER_TENANTS]).await;
        let stopped = lab
            .clone(&source, &target, &FILTER)
            .args(&APPEND)
            .args(&["--no-replay"])
            .run()
            .await;
        assert!(
            stopped.stderr.contains("ST3003") && stopped.stderr.contains("4711"),
            "{stopped}"
        );
        assert_rows(&target, "t", "3, 4711").await;
    }
}

/// Runs a job, and each list of statements while the job stalls at that fault point.
async fn run_with_writes(
    job: Sterna,
    database: &Database,
    steps: &[(&str, &[&str])],
) -> CommandOutput {
    let holds = Vec::from_iter(steps.iter().map(|_| FaultHold::new()));
    let faults = Vec::from_iter(
        holds
            .iter()
            .zip(steps)
            .map(|(hold, (point, _))| hold.at(point)),
    );
    let mut job = job
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &faults.join(","))
        .spawn();
    for (hold, (point, statements)) in holds.into_iter().zip(steps.iter().copied()) {
        job.wait_output(point, short_wait()).await;
        database.exec(statements).await;
        hold.release();
    }
    job.finish(short_wait()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_during_an_append_spare_other_writers() {
    for kind in KINDS {
        let (lab, source, target) = tenants(kind).await;
        target.exec(&[TABLE, OTHER_TENANTS]).await;
        let steps: [(&str, &[&str]); 2] = [
            (
                "worker-before-begin",
                &[
                    "DELETE FROM t WHERE id = 3",
                    "INSERT INTO t VALUES (6, 1, 0)",
                ],
            ),
            (
                "worker-before-prepare",
                &[
                    "DELETE FROM t WHERE id = 6",
                    "INSERT INTO t VALUES (4711, 1, 1)",
                ],
            ),
        ];
        let job = || lab.follow(&source, &target, &APPEND);
        let stopped = run_with_writes(job(), &source, &steps).await;
        assert!(
            stopped.code != 0 && stopped.stderr.contains("4711"),
            "{stopped}"
        );
        target.exec(&["UPDATE t SET id = 9 WHERE id = 4711"]).await;
        source.exec(&["UPDATE t SET v = 0"]).await;
        job().args(&["--complete"]).ok().await;
        assert_rows(&target, "t", "1, 2, 3, 9, 4711").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_does_not_report_damaged_rows_as_verified() {
    let (lab, source, target) = tenants(Kind::Postgres).await;
    target
        .exec(&[TABLE, "INSERT INTO t VALUES (8, 9, 0)"])
        .await;
    let job = lab.clone(&source, &target, &APPEND).args(&["--no-replay"]);
    let ended = run_with_writes(job, &target, &[("worker-after-commit", &DAMAGE[..])]).await;
    assert!(ended.stderr.contains("ST6001"), "{ended}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_without_an_sql_form_spares_other_rows() {
    let filter = [
        "--set",
        "table=[{ name = 't', filter = 'tenant * 2 == 2' }]",
    ];
    let (lab, source, target) = tenants(Kind::Postgres).await;
    lab.follow_until_synced(&source, &target, &filter).await;
    target.exec(&[OTHER_TENANTS]).await;
    // PostgreSQL logs only the keys of these rows.
    source.exec(&["DELETE FROM t WHERE id IN (2, 3)"]).await;
    lab.follow_until_synced(&source, &target, &filter).await;
    let job = || lab.follow(&source, &target, &filter);
    source.exec(&["INSERT INTO t VALUES (4711, 1, 1)"]).await;
    let stopped = job().run().await;
    assert!(stopped.stderr.contains("(4711)"), "{stopped}");
    target.exec(&["UPDATE t SET id = 9 WHERE id = 4711"]).await;
    source
        .exec(&["TRUNCATE t", "INSERT INTO t VALUES (6, 1, 0)"])
        .await;
    let stopped = job().run().await;
    assert!(stopped.stderr.contains("ST3010"), "{stopped}");
    job()
        .args(&["--resync", "--allow-mass-delete", "--complete"])
        .ok()
        .await;
    assert_rows(&target, "t", "3, 6, 9").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_a_filter_cannot_test_are_deleted_only_on_request() {
    let rule = "table=[{ name = 't', filter = 'tenant == 1', column = [{ name = 'tenant', drop = true }] }]";
    let options = ["--set", rule];
    let (lab, source, target) = tenants(Kind::Postgres).await;
    lab.follow_until_synced(&source, &target, &options).await;
    target.exec(&["INSERT INTO t VALUES (9, 0)"]).await;
    let job = || lab.follow(&source, &target, &options);
    source
        .exec(&["TRUNCATE t", "INSERT INTO t VALUES (6, 1, 0)"])
        .await;
    for (flag, code) in [("--complete", "ST3010"), ("--resync", "ST3009")] {
        let stopped = job().args(&[flag]).run().await;
        assert!(stopped.stderr.contains(code), "{stopped}");
        assert_rows(&target, "t", "1, 2, 9").await;
    }
    job()
        .args(&["--overwrite-active-target", "--complete"])
        .ok()
        .await;
    assert_rows(&target, "t", "6").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_arrive_just_before_a_swap_are_kept() {
    const POINT: &str = "join-before-exchange";
    for kind in KINDS {
        let (lab, source, target) = tenants(kind).await;
        lab.follow_until_synced(&source, &target, &FILTER).await;
        let job = || lab.follow(&source, &target, &FILTER);
        let hold = FaultHold::new();
        source.exec(&[RENAME_COLUMN]).await;
        job().run().await;
        let mut reloading = job()
            .args(&["--reload", "t"])
            .env("STERNA_LOG", "warn")
            .env("STERNA_FAULT", &hold.at(POINT))
            .spawn();
        reloading.wait_output(POINT, short_wait()).await;
        target.exec(&[OTHER_TENANTS]).await;
        hold.release();
        reloading
            .wait_output("outside the job's scope", short_wait())
            .await;
        if kind == Kind::Mariadb {
            let kept = "SELECT count(*) = 1 FROM information_schema.tables WHERE table_schema = \
                        database() AND table_name LIKE 'replaced%' AND table_rows = 4";
            until("the copy of the old table", short_wait(), || async {
                (target.query_bool(kept).await == Ok(true)).then_some(())
            })
            .await;
        } else {
            assert_rows(&target, "t", "1, 2, 3, 4711").await;
        }
        reloading.kill().await;
        job().args(&["--cancel"]).ok().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn table_partitions_inherit_the_filter() {
    const TABLES: &str =
        "CREATE TABLE t (id int PRIMARY KEY, tenant int, v int) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (5);
        CREATE TABLE high PARTITION OF t DEFAULT";
    let (lab, source, target) = tenants(Kind::Postgres).await;
    source
        .exec(&[
            "DROP TABLE t",
            TABLES,
            "INSERT INTO t VALUES (1, 1, 0), (2, 1, 0), (3, 2, 0), (7, 2, 0)",
        ])
        .await;
    lab.follow_until_synced(&source, &target, &FILTER).await;
    target.exec(&[OTHER_TENANTS]).await;
    source
        .exec(&["UPDATE t SET id = id + 10 WHERE id > 1"])
        .await;
    lab.follow(&source, &target, &FILTER)
        .args(&["--complete"])
        .ok()
        .await;
    assert_rows(&target, "low", "1, 3").await;
    assert_rows(&target, "high", "12, 4711").await;
    command(&lab, "verify", &source, &target)
        .args(&FILTER)
        .ok()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unlogged_cascades_stay_within_the_scope() {
    const CHILD: &str = "CREATE TABLE c (id int PRIMARY KEY, tenant int, v int, t int";
    let (lab, source, target) = tenants(Kind::Mariadb).await;
    source
        .exec(&[
            format!("{CHILD}, FOREIGN KEY (t) REFERENCES t (id) ON DELETE CASCADE)").as_str(),
            "INSERT INTO c SELECT id, 1, 0, id FROM t",
        ])
        .await;
    target
        .exec(&[
            TABLE,
            OTHER_TENANTS,
            &format!("{CHILD})"),
            "INSERT INTO c VALUES (9, 9, 0, 3)",
        ])
        .await;
    let rules =
        "table=[{ name = 't', filter = 'tenant == 1' }, { name = 'c', filter = 'tenant == 1' }]";
    let options = [["--set", rules], APPEND].concat();
    lab.follow_until_synced(&source, &target, &options).await;
    // A parent that only leaves the filter keeps its children.
    source
        .exec(&[
            "DELETE FROM t WHERE id IN (1, 3)",
            "UPDATE t SET tenant = 2",
        ])
        .await;
    lab.follow(&source, &target, &options)
        .args(&["--complete"])
        .ok()
        .await;
    assert_rows(&target, "c", "2, 9").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_table_keeps_its_own_series_of_keys() {
    let (lab, source, target) = tenants(Kind::Postgres).await;
    target.exec(&[TABLE]).await;
    for (database, start) in [(&source, 100), (&target, 200)] {
        database
            .exec(&[
                format!(
                    "ALTER TABLE t ALTER id ADD GENERATED BY DEFAULT AS IDENTITY (START {start})"
                ),
                format!("CREATE SEQUENCE s MINVALUE {start} MAXVALUE {}", start + 99),
            ])
            .await;
    }
    lab.clone(&source, &target, &FILTER)
        .args(&APPEND)
        .ok()
        .await;
    command(&lab, "verify", &source, &target)
        .args(&FILTER)
        .ok()
        .await;
    assert_eq!(
        target.query_bool("SELECT nextval('s') = 200").await,
        Ok(true)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cutover_names_missing_parents_outside_the_job() {
    let cluster = Box::pin(Cluster::start(1, 1)).await;
    for (name, kind) in [("pg", Kind::Postgres), ("maria", Kind::Mariadb)] {
        let (_lab, source, target) = tenants(kind).await;
        target
            .exec(&[
                TABLE,
                "CREATE TABLE p (id int PRIMARY KEY)",
                "INSERT INTO p VALUES (0)",
                "ALTER TABLE t ADD FOREIGN KEY (v) REFERENCES p (id)",
            ])
            .await;
        let job = "mode = 'append'\n[follow]\nmode = 'live'\n[[table]]\nname = 't'\nfilter = 'tenant == 1'";
        let file = cluster.job_file(name, &source.url, &target.url, job);
        cluster
            .sterna(&["apply", "-f", &file, "--wait-for", "Following"])
            .ok()
            .await;
        source.exec(&[DAMAGE[1]]).await;
        until("the update", short_wait(), || async {
            (target.query_bool("SELECT max(v) = 7 FROM t").await == Ok(true)).then_some(())
        })
        .await;
        let checked = cluster
            .sterna(&["cutover", "-j", name, "--dry-run"])
            .run()
            .await;
        assert!(
            checked.to_string().contains("1 in t (parent p)"),
            "{checked}"
        );
        cluster.sterna(&["cancel", "-j", name]).run().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filtered_table_does_not_select_its_children() {
    let (lab, source, target) = tenants(Kind::Postgres).await;
    source.exec(&["CREATE TABLE child () INHERITS (t)"]).await;
    target.exec(&["DROP TABLE IF EXISTS t"]).await;
    let options = [FILTER, ["-t", "t"]].concat();
    lab.copy(&source, &target, &options).await;
    let is_absent = "SELECT to_regclass('child') IS NULL";
    assert_eq!(target.query_bool(is_absent).await, Ok(true));
}
