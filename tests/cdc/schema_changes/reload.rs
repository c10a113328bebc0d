//! Reloading tables while CDC continues for the others, on request or automatically after a schema
//! change. Readers of the target see whole transactions throughout.

use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Kind, TestEnv};
use test_support::wait;

use crate::apps::AppStep::{Done, Refused};
use crate::apps::{assert_steps, portable_sql};
use crate::cdc::fixture::{CdcFixture, CdcSetup, JOB, WAIT_TIMEOUT};
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

impl CdcFixture {
    /// Runs `sterna reload` for `tables`.
    pub async fn reload(&self, tables: &[&str]) {
        let tables = tables.join(",");
        let args = ["reload", "-j", JOB, "-t", &tables];
        self.cluster.sterna(&args).ok().await;
    }

    /// Waits until the first reload has swapped in its tables.
    pub async fn until_reloaded(&self) {
        self.until_reload_count(1).await;
    }

    /// Waits until `times` reloads have finished.
    async fn until_reload_count(&self, times: usize) {
        wait::until("the tables to be reloaded", WAIT_TIMEOUT, || async {
            let events = self.cluster.events(JOB).await;
            let failed = events.iter().find(|event| event["event"] == "not_reloaded");
            assert!(failed.is_none(), "{failed:#?}");
            let reloaded = events.iter().filter(|event| event["event"] == "reloaded");
            (reloaded.count() >= times).then_some(())
        })
        .await;
    }
}

async fn check_manual_reload(from: Engine, to: Engine) {
    let Some(mut fixture) = CdcSetup::new(from, to).start_caught_up().await else {
        return;
    };
    fixture.run_workload(60).await;
    fixture.reload(&["bulk", "acct"]).await;
    fixture.run_workload(60).await;
    fixture.until_reloaded().await;
    fixture.run_workload(60).await;
    let (seen, _) = fixture.drain_and_compare().await;
    println!("reloaded {} to {}: {seen}", from.name(), to.name());
    fixture.complete().await;
}

/// SQLite CDC reports rows as they are when the change log is read, so a reloaded table may briefly
/// be ahead of the others. The auditor is therefore not started.
#[tokio::test(flavor = "multi_thread")]
async fn requested_reload_from_sqlite() {
    let setup = CdcSetup::new(Engine::Sqlite, Engine::Sqlite);
    let mut fixture = setup.start().await.expect("SQLite is always available");
    fixture.until_following().await;
    fixture.reload(&["bulk", "acct"]).await;
    fixture.until_reloaded().await;
    fixture.run_workload(60).await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_names_a_mistyped_table_beside_a_correct_one() {
    let setup = CdcSetup::new(Engine::Sqlite, Engine::Sqlite);
    let mut fixture = setup.start().await.expect("SQLite is always available");
    fixture.until_following().await;
    let args = ["reload", "-j", JOB, "-t", "acct,blk"];
    let refused = fixture.cluster.sterna(&args).run().await;
    let what = "matches blk; the job still reloads the other tables";
    assert!(
        refused.code == 8 && refused.stderr.contains(what),
        "{refused}"
    );
    wait::until("the reload", WAIT_TIMEOUT, || async {
        let mut events = fixture.cluster.events(JOB).await.into_iter();
        events.find(|event| event["event"] == "reloaded")
    })
    .await;
    fixture.drain_and_compare().await;
    fixture.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_keeps_the_foreign_key_of_a_namesake_in_another_schema() {
    let setup = CdcSetup::new(Engine::PostgresPrepared, Engine::PostgresPrepared)
        .setup_sql(|_| vec!["CREATE TABLE invoice (id int PRIMARY KEY)"]);
    let Some(fixture) = setup.start_idle().await else {
        return;
    };
    let namesake =
        "CREATE TABLE audit.invoice (id int CONSTRAINT audited REFERENCES public.invoice)";
    fixture
        .target
        .exec(&[
            "CREATE SCHEMA audit",
            "GRANT USAGE ON SCHEMA audit TO PUBLIC",
            namesake,
            "DO $$ BEGIN EXECUTE (SELECT format('ALTER TABLE audit.invoice OWNER TO %s', \
         relowner::regrole) FROM pg_class WHERE oid = 'public.invoice'::regclass); END $$",
        ])
        .await;
    fixture.reload(&["invoice"]).await;
    fixture.until_reloaded().await;
    let parent = "SELECT confrelid::regclass::text FROM pg_constraint WHERE conname = 'audited'";
    assert_eq!(query_strings(&fixture.target, parent).await, ["invoice"]);
    fixture.target.exec(&["DROP SCHEMA audit CASCADE"]).await;
    fixture.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_source_table_keeps_the_rows_of_a_namesake_on_the_target() {
    let setup = CdcSetup::new(Engine::Mariadb, Engine::Mariadb).drift("apply");
    let Some(fixture) = setup.start_idle().await else {
        return;
    };
    let create = "CREATE TABLE memo (id int PRIMARY KEY, body varchar(20))";
    let insert = "INSERT INTO memo VALUES (7, 'only on the target')";
    fixture.target.exec(&[create, insert]).await;
    fixture.source.exec(&[create]).await;
    let outcome = wait::until("the reload to end", WAIT_TIMEOUT, || async {
        let mut events = fixture.cluster.events(JOB).await.into_iter();
        events.find(|event| event["event"] == "reloaded" || event["event"] == "not_reloaded")
    })
    .await;
    let rows = query_strings(&fixture.target, "SELECT body FROM memo").await;
    assert_eq!(rows, ["only on the target"]);
    assert_eq!(outcome["event"], "not_reloaded");
}

/// Checks the automatic reload of a new table beside a type change and a dropped column.
async fn check_automatic_reload(from: Engine, to: Engine) {
    let setup = CdcSetup::new(from, to).drift("apply").setup_sql(|_| {
        vec![
            "CREATE TABLE two (id int PRIMARY KEY, n int, m int)",
            "INSERT INTO two VALUES (7, 7, 7)",
            // In MySQL, foreign key names must be unique within the database.
            "CREATE TABLE one (id int PRIMARY KEY, n int, m int, CONSTRAINT one_two FOREIGN KEY (m) \
             REFERENCES two (id))",
            "INSERT INTO one VALUES (1, 1, 7), (2, 2, 7)",
        ]
    });
    let Some(fixture) = setup.start_idle().await else {
        return;
    };
    let wider = match fixture.source.kind {
        Kind::Postgres => "ALTER TABLE one ALTER COLUMN n TYPE bigint",
        _ => "ALTER TABLE one MODIFY COLUMN n bigint",
    };
    fixture
        .source
        .exec(&[
            wider,
            "INSERT INTO one VALUES (3, 3000000000, 7)",
            "ALTER TABLE two DROP COLUMN m",
            "INSERT INTO two VALUES (8, 8)",
            "CREATE TABLE newer (id int PRIMARY KEY, n int)",
            "INSERT INTO newer VALUES (1, 1)",
        ])
        .await;
    fixture.complete().await;
}

/// A value that the target cannot store stops the job. After it is fixed on the source, the change
/// log still contains it.
#[tokio::test(flavor = "multi_thread")]
async fn resume_reloads_after_a_bad_value_is_fixed() {
    let setup = CdcSetup::new(Engine::Mariadb, Engine::PostgresPrepared).setup_sql(|_| {
        vec![
            "CREATE TABLE post (id int PRIMARY KEY, day date)",
            "INSERT INTO post VALUES (1, '2020-01-01')",
        ]
    });
    let fixture: CdcFixture = setup
        .start_idle()
        .await
        .expect("both engines are always available");
    let zero = "SET STATEMENT sql_mode = '' FOR INSERT INTO post VALUES (2, '0000-00-00')";
    fixture.source.exec(&[zero]).await;
    fixture.until_stopped("ST4002").await;
    let fix = "UPDATE post SET day = '2021-01-01' WHERE id = 2";
    fixture.source.exec(&[fix]).await;
    fixture.resume().await;
    fixture.until_reloaded().await;
    fixture.complete().await;
}

/// Between PostgreSQL servers each table partition is a separate table. Reloads one partition, a
/// new partition, and the parent, which must keep its partitions.
#[tokio::test(flavor = "multi_thread")]
async fn postgres_table_partitions_are_reloaded() {
    let engine = Engine::PostgresPrepared;
    let setup = CdcSetup::new(engine, engine).drift("apply").setup_sql(|_| {
        vec![
            "CREATE TABLE visit (id int, y int, n int, PRIMARY KEY (id, y)) PARTITION BY RANGE (y)",
            "CREATE INDEX ON visit (n)",
            "CREATE TABLE visit_old PARTITION OF visit FOR VALUES FROM (0) TO (2020)",
            "CREATE TABLE visit_new PARTITION OF visit FOR VALUES FROM (2020) TO (2030)",
            "INSERT INTO visit VALUES (1, 2019, 1), (2, 2025, 2)",
            "CREATE TABLE bill (id int PRIMARY KEY, visit int, y int, FOREIGN KEY (visit, y) \
             REFERENCES visit)",
            "INSERT INTO bill VALUES (1, 1, 2019)",
        ]
    });
    let fixture = setup
        .start_idle()
        .await
        .expect("PostgreSQL is always available");
    fixture.reload(&["visit_old"]).await;
    fixture.until_reload_count(1).await;
    let more = [
        "CREATE TABLE visit_next PARTITION OF visit FOR VALUES FROM (2030) TO (2040)",
        "INSERT INTO visit VALUES (3, 2035, 3), (4, 2018, 4)",
    ];
    fixture.source.exec(&more).await;
    fixture.until_reload_count(2).await;
    fixture.reload(&["visit"]).await;
    fixture.until_reload_count(3).await;
    let all = "SELECT count(*)::text FROM visit";
    assert_eq!(query_strings(&fixture.target, all).await, ["4"]);
    fixture.complete().await;
}

/// A referenced key and its referencing column both change type, and their tables are reloaded in
/// sequence.
#[tokio::test(flavor = "multi_thread")]
async fn referenced_key_changes_type() {
    for kind in [Kind::Mysql9, Kind::Mariadb, Kind::Postgres] {
        let Some(lab) = TestEnv::new(&[kind]).await else {
            continue;
        };
        let source = lab.database(kind, "retyped").await;
        let target = lab.database(kind, "retyped_copy").await;
        let refer =
            "ALTER TABLE item ADD CONSTRAINT of_bill FOREIGN KEY (bill) REFERENCES bill (id)";
        source
            .exec(&[
                "CREATE TABLE bill (id int PRIMARY KEY)",
                "CREATE TABLE item (id int PRIMARY KEY, bill int)",
                refer,
                "INSERT INTO bill VALUES (1)",
                "INSERT INTO item VALUES (1, 1)",
            ])
            .await;
        lab.follow_until_synced(&source, &target, &[]).await;
        let retype = |table: &str, column: &str| match kind {
            Kind::Postgres => format!("ALTER TABLE {table} ALTER {column} TYPE varchar(9)"),
            _ => format!("ALTER TABLE {table} MODIFY {column} varchar(9)"),
        };
        let unrefer = "ALTER TABLE item DROP CONSTRAINT of_bill";
        source
            .exec(&[
                unrefer,
                &retype("bill", "id"),
                &retype("item", "bill"),
                refer,
            ])
            .await;
        let stopped = lab.follow(&source, &target, &["--complete"]).run().await;
        assert!(stopped.stderr.contains("ST2015"), "{stopped}");
        let remedy = ["--complete", "--reload", "bill", "--drift", "apply"];
        lab.follow(&source, &target, &remedy).ok().await;
        row_diff::assert_same(&source, &target, &[]).await;
        let steps = [
            Done(portable_sql("INSERT INTO item VALUES (2, '1')")),
            Refused(portable_sql("INSERT INTO item VALUES (3, 'none')")),
        ];
        assert_steps(&steps, &target, &format!("{kind:?}")).await;
    }
}

/// MariaDB lets a foreign key reference a prefix of a key; MySQL does so only with a setting.
#[tokio::test(flavor = "multi_thread")]
async fn referenced_key_gains_a_column() {
    let Some(lab) = TestEnv::new(&[Kind::Mariadb, Kind::Mysql9]).await else {
        return;
    };
    let source = lab.database(Kind::Mariadb, "widened").await;
    let target = lab.database(Kind::Mysql9, "widened_copy").await;
    source
        .exec(&[
            "CREATE TABLE bill (id int PRIMARY KEY, y int NOT NULL)",
            "CREATE TABLE item (id int PRIMARY KEY, bill int, FOREIGN KEY (bill) REFERENCES bill (id))",
        ])
        .await;
    lab.follow_until_synced(&source, &target, &[]).await;
    source
        .exec(&["ALTER TABLE bill DROP PRIMARY KEY, ADD PRIMARY KEY (id, y)"])
        .await;
    let remedy = ["--complete", "--drift", "apply"];
    lab.follow(&source, &target, &remedy).ok().await;
    assert_steps(
        &[Refused(portable_sql("INSERT INTO item VALUES (1, 7)"))],
        &target,
        "its key",
    )
    .await;
}

/// Typical when old months are purged. The target keeps the rows of such a partition, but detaches
/// it.
#[tokio::test(flavor = "multi_thread")]
async fn dropped_or_renamed_partitions_are_detached() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let manual = ["--reload", "visit_?*"];
    for (name, remedy) in [("applied", ["--drift", "apply"]), ("reloaded", manual)] {
        let source = lab.database(Kind::Postgres, name).await;
        let target = lab.database(Kind::Postgres, &format!("{name}_copy")).await;
        source
            .exec(&[
                "CREATE TABLE visit (y int PRIMARY KEY) PARTITION BY RANGE (y)",
                "CREATE TABLE visit_old PARTITION OF visit FOR VALUES FROM (0) TO (10)",
                "CREATE TABLE visit_new PARTITION OF visit FOR VALUES FROM (10) TO (20)",
                "INSERT INTO visit VALUES (1), (11)",
            ])
            .await;
        lab.follow_until_synced(&source, &target, &[]).await;
        source
            .exec(&[
                "DROP TABLE visit_old",
                "ALTER TABLE visit_new RENAME TO visit_last",
                "INSERT INTO visit VALUES (12)",
            ])
            .await;
        let stopped = lab.follow(&source, &target, &["--complete"]).run().await;
        assert!(stopped.stderr.contains("ST2015"), "{stopped}");
        let ended = lab.follow(&source, &target, &remedy).args(&["--complete"]);
        let ended = ended.ok().await;
        assert!(ended.stdout.contains("detached"), "{ended}");
        let rows =
            "SELECT array_agg(y ORDER BY y) = '{11,12}' AND EXISTS (TABLE visit_old) FROM visit";
        assert_eq!(target.query_bool(rows).await, Ok(true), "{ended}");
    }
}

/// Each table partition equals the source's throughout, so the test checks the rows returned
/// through the parent.
#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_attached_to_their_current_parent() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let renamed = "ALTER TABLE visit RENAME TO stay; INSERT INTO stay VALUES (2)";
    let attached = "ALTER TABLE visit ATTACH PARTITION loose FOR VALUES FROM (10) TO (20); INSERT INTO loose VALUES (11)";
    let new_parent = "CREATE TABLE stay (y int PRIMARY KEY) PARTITION BY RANGE (y); ALTER TABLE stay ATTACH PARTITION \
                    loose DEFAULT; INSERT INTO stay VALUES (1), (11)";
    let widened = "ALTER TABLE visit DETACH PARTITION visit_old; ALTER TABLE visit ATTACH PARTITION visit_old FOR \
                   VALUES FROM (0) TO (20); INSERT INTO visit VALUES (15)";
    let apply = ["--drift", "apply"];
    for (name, statements, parent, remedy) in [
        ("widened", widened, "visit", apply),
        ("renamed", renamed, "stay", apply),
        ("made_one", new_parent, "stay", apply),
        ("attached", attached, "visit", apply),
        ("by_hand", attached, "visit", ["--reload", "loose"]),
    ] {
        let source = lab.database(Kind::Postgres, name).await;
        let target = lab.database(Kind::Postgres, &format!("{name}_copy")).await;
        source
            .exec(&[
                "CREATE TABLE visit (y int PRIMARY KEY) PARTITION BY RANGE (y)",
                "CREATE TABLE visit_old PARTITION OF visit FOR VALUES FROM (0) TO (10)",
                "CREATE TABLE loose (y int PRIMARY KEY)",
                "INSERT INTO visit VALUES (1)",
            ])
            .await;
        lab.follow_until_synced(&source, &target, &[]).await;
        source.exec(&Vec::from_iter(statements.split("; "))).await;
        let complete = || lab.follow(&source, &target, &["--complete"]);
        if remedy != apply {
            let stopped = complete().run().await;
            assert!(stopped.stderr.contains("--reload 'loose'"), "{stopped}");
        }
        let ended = complete().args(&remedy).ok().await;
        let rows = format!("SELECT count(*) = 2 FROM {parent}");
        assert_eq!(target.query_bool(&rows).await, Ok(true), "{name}: {ended}");
    }
}

/// The extra partition's rows are in no compared table, but queries on the parent return them.
#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_only_the_target_has_is_a_difference() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "surplus").await;
    let target = lab.database(Kind::Postgres, "surplus_copy").await;
    source
        .exec(&[
            "CREATE TABLE visit (y int PRIMARY KEY) PARTITION BY RANGE (y)",
            "CREATE TABLE visit_old PARTITION OF visit FOR VALUES FROM (0) TO (10)",
            "CREATE TABLE visit_new PARTITION OF visit FOR VALUES FROM (10) TO (20)",
            "INSERT INTO visit VALUES (1), (11)",
        ])
        .await;
    lab.copy(&source, &target, &[]).await;
    source.exec(&["DROP TABLE visit_old"]).await;
    let verify = || Sterna::new(lab.dir.path(), &["verify", &source.url, &target.url]);
    let compared = verify().run().await;
    assert_eq!(compared.code, 10, "{compared}");
    assert!(compared.stdout.contains("visit_old"), "{compared}");
    verify().args(&["-x", "visit_old"]).ok().await;
}

/// A reloaded table gets the source's current foreign keys, including one to a table that is not
/// yet part of the job. The job completes whether that table is then loaded or excluded.
#[tokio::test(flavor = "multi_thread")]
async fn reload_with_a_foreign_key_to_a_new_table() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    for (name, remedy) in [("brought", "--reload"), ("left", "-x")] {
        let source = lab.database(Kind::Postgres, name).await;
        let target = lab.database(Kind::Postgres, &format!("{name}_copy")).await;
        source
            .exec(&["CREATE TABLE bill (id int PRIMARY KEY)"])
            .await;
        lab.follow_until_synced(&source, &target, &[]).await;
        source
            .exec(&[
                "CREATE TABLE payer (id int PRIMARY KEY)",
                "INSERT INTO payer VALUES (7)",
                "ALTER TABLE bill ADD payer int CONSTRAINT paid_by REFERENCES payer",
                "INSERT INTO bill VALUES (1, 7)",
            ])
            .await;
        let complete = |more: &[&str]| lab.follow(&source, &target, more).args(&["--complete"]);
        let stopped = complete(&[]).run().await;
        assert!(stopped.stderr.contains("--reload 'bill'"), "{stopped}");
        let stopped = complete(&["--reload", "bill"]).run().await;
        assert!(stopped.stderr.contains("--reload 'payer'"), "{stopped}");
        let ended = complete(&[remedy, "payer"]).ok().await;
        let keys =
            "SELECT count(*) = 1 FROM pg_constraint WHERE conname = 'paid_by' AND convalidated";
        let is_left = remedy == "-x";
        assert_eq!(target.query_bool(keys).await, Ok(!is_left));
        assert_eq!(
            ended
                .stdout
                .contains("paid_by of table bill was not created"),
            is_left,
            "{ended}"
        );
        if !is_left {
            row_diff::assert_same(&source, &target, &[]).await;
        }
    }
}

pairs! {
    manual_reload_from_mariadb: check_manual_reload, Mariadb, Mariadb;
    manual_reload_from_mysql9: check_manual_reload, Mysql9, Mysql9;
    manual_reload_from_postgres: check_manual_reload, PostgresPrepared, PostgresPrepared;
    manual_reload_from_mariadb_to_postgres: check_manual_reload, Mariadb, PostgresPrepared;
    automatic_reload_from_mariadb: check_automatic_reload, Mariadb, Mariadb;
    automatic_reload_from_postgres: check_automatic_reload, PostgresPrepared, PostgresPrepared;
}

/// SQLite keeps a foreign key whose parent table is dropped. The child must match the source after
/// one reload instead of being reloaded forever.
#[tokio::test(flavor = "multi_thread")]
async fn child_of_a_dropped_parent_is_reloaded_once() {
    let setup = CdcSetup::new(Engine::Sqlite, Engine::Sqlite)
        .drift("apply")
        .setup_sql(|_| {
            vec![
                "CREATE TABLE parent (id int PRIMARY KEY)",
                "CREATE TABLE child (id int PRIMARY KEY, n int, parent int REFERENCES parent (id))",
                "INSERT INTO child VALUES (1, 1, NULL)",
            ]
        });
    let fixture = setup
        .start_idle()
        .await
        .expect("SQLite is always available");
    fixture.source.exec(&["DROP TABLE parent"]).await;
    fixture.reload(&["child"]).await;
    fixture.until_reloaded().await;
    fixture.target.exec(&["DROP TABLE parent"]).await;
    fixture.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_reads_the_target_ignores_staging_tables() {
    const POINT: &str = "join-before-exchange";
    for kind in [Kind::Sqlite, Kind::Postgres, Kind::Mariadb] {
        let lab = TestEnv::new(&[kind]).await.expect("available");
        let source = lab.database(kind, "staged").await;
        let target = lab.database(kind, "staged_copy").await;
        let third = lab.database(kind, "staged_third").await;
        if kind == Kind::Sqlite {
            source.exec(&["PRAGMA journal_mode = WAL"]).await;
        }
        source
            .exec(&["CREATE TABLE t (id integer PRIMARY KEY, v int)"])
            .await;
        lab.follow_until_synced(&source, &target, &[]).await;
        source.exec(&["ALTER TABLE t RENAME COLUMN v TO w"]).await;
        let job = || lab.follow(&source, &target, &[]);
        job().run().await;
        let hold = FaultHold::new();
        let mut reloading = job()
            .args(&["--reload", "t"])
            .env("STERNA_LOG", "warn")
            .env("STERNA_FAULT", &hold.at(POINT))
            .spawn();
        reloading.wait_output(POINT, WAIT_TIMEOUT).await;

        let copy = lab
            .clone(&target, &third, &["-o", "json"])
            .ok()
            .await
            .json();
        let tables = copy["tables"].as_array().expect("a list of tables");
        assert_eq!(tables.len(), 1, "{kind:?}: {copy:#}");
        reloading.kill().await;
        job().args(&["--cancel"]).ok().await;
    }
}
