//! Schema changes that alter the target's tables in place. The job is stopped during each deployment,
//! so the catalog is far ahead of the change log.

use test_support::oracle::{row_diff, schema_dumps};
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

use crate::cdc::fixture::{CdcSetup, JOB};
use crate::cutover::fixture::CutoverFixture;
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

const STOP: &str = "--drift=stop";

struct Deployment {
    lab: TestEnv,
    source: Database,
    target: Database,
    options: Vec<&'static str>,
}

/// Runs each line as one request.
async fn run(database: &Database, script: &str) {
    database
        .exec(&Vec::from_iter(script.lines().map(str::trim)))
        .await;
}

impl Deployment {
    async fn start(kinds: [Kind; 2], schemas: [&str; 2], options: &[&'static str]) -> Self {
        let lab = TestEnv::new(&kinds).await.expect("available");
        let source = lab.database(kinds[0], "in_place").await;
        let target = lab.database(kinds[1], "in_place_copy").await;
        run(&source, schemas[0]).await;
        run(&target, schemas[1]).await;
        let mut options = options.to_vec();
        if !options.contains(&STOP) {
            options.push("--drift=apply");
        }
        lab.follow_until_synced(&source, &target, &options).await;
        Self {
            lab,
            source,
            target,
            options,
        }
    }

    fn job(&self) -> Sterna {
        self.lab
            .follow(&self.source, &self.target, &self.options)
            .env("STERNA_LOG", "info")
    }

    /// Completes the job, which must sync exactly `synced` tables and rebuild none.
    async fn complete(&self, synced: usize) {
        let ended = self.job().args(&["--complete"]).ok().await;
        let count = |text: &str| ended.stderr.matches(text).count();
        let syncs = count("action=\"synced\"") + count("a table is stale");
        assert_eq!((syncs, count("action=\"rebuilt\"")), (synced, 0), "{ended}");
    }

    /// Returns the output of a completion that must fail.
    async fn refusal(&self, options: &[&str]) -> String {
        let stopped = self.job().args(options).args(&["--complete"]).run().await;
        assert_ne!(stopped.code, 0, "{stopped}");
        stopped.stderr
    }

    async fn assert_same(&self) {
        row_diff::assert_same(&self.source, &self.target, &[]).await;
        if self.source.kind == self.target.kind {
            schema_dumps::assert_same(&self.source, &self.target, &[]).await;
        }
    }
}

const SHOP: &str = "CREATE TABLE client (id int PRIMARY KEY, name varchar(5), a int, b int, old int)
    CREATE TABLE sale (id int PRIMARY KEY, client int, n int, CONSTRAINT buyer FOREIGN KEY (client) REFERENCES client (id) ON DELETE CASCADE)
    CREATE TABLE unused (id int PRIMARY KEY, n int)
    CREATE TABLE retyped (id int PRIMARY KEY, n int)
    INSERT INTO client VALUES (1, 'ann', 1, 2, 3), (2, 'bob', 4, 5, 6), (9, 'idle', 7, 8, 9)
    INSERT INTO sale VALUES (1, 1, NULL), (2, 2, -1)
    INSERT INTO retyped VALUES (1, 1)";
const SWAP: &str = "ALTER TABLE client RENAME COLUMN a TO c
    ALTER TABLE client RENAME COLUMN b TO a
    ALTER TABLE client RENAME COLUMN c TO b";

async fn check_burst(kinds: [Kind; 2]) {
    let deployment = Deployment::start(kinds, [SHOP, ""], &[]).await;
    let (modify, to, required) = match kinds[0] {
        Kind::Postgres => ("ALTER", "TYPE", "SET NOT NULL"),
        _ => ("MODIFY", "", "int NOT NULL"),
    };
    let script = format!(
        "INSERT INTO client VALUES (3, 'cy', 1, 1, 1)
        ALTER TABLE client ADD state varchar(9) NOT NULL DEFAULT 'paid'
        ALTER TABLE client ALTER state SET DEFAULT 'new'
        INSERT INTO client (id) VALUES (4)
        ALTER TABLE client DROP old
        ALTER TABLE client {modify} name {to} varchar(50)
        UPDATE client SET name = 'a longer name' WHERE id = 1
        ALTER TABLE client RENAME COLUMN id TO nr
        ALTER TABLE client RENAME TO customer
        INSERT INTO sale VALUES (3, 3, NULL)
        DELETE FROM customer WHERE nr = 2
        ALTER TABLE sale ADD tax int
        UPDATE sale SET n = 1, tax = id
        ALTER TABLE sale {modify} n {required}, {modify} tax {required}, ADD CONSTRAINT positive CHECK (n > 0)
        ALTER TABLE unused {modify} n {to} varchar(9)
        ALTER TABLE retyped {modify} n {to} varchar(9)
        INSERT INTO retyped VALUES (2, 'two')"
    );
    run(&deployment.source, &script).await;
    deployment.complete(1).await;
    deployment.assert_same().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_within_postgres() {
    check_burst([Kind::Postgres; 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_within_mariadb() {
    check_burst([Kind::Mariadb; 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_between_engines() {
    check_burst([Kind::Mariadb, Kind::Postgres]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_constraints_of_unsigned_and_set_columns_follow_their_types() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, a int unsigned, b int unsigned, c int unsigned CHECK (c > 0), tags set('x'))
        INSERT INTO t VALUES (1, 1, 1, 1, 'x')";
    let deployment = Deployment::start([Kind::Mariadb, Kind::Postgres], [schema, ""], &[]).await;
    let script = "ALTER TABLE t RENAME COLUMN a TO renamed
        ALTER TABLE t MODIFY b bigint, MODIFY tags set('x', 'y')
        ALTER TABLE t DROP c
        ALTER TABLE t ADD added int unsigned
        INSERT INTO t VALUES (2, 2, -2, 'x,y', 2)";
    run(&deployment.source, script).await;
    let complete = ["--complete", "--accept=changed-results:t.tags"];
    deployment.job().args(&complete).ok().await;
    deployment.assert_same().await;
    for change in ["renamed = -1", "added = -1", "tags = 'z'"] {
        let update = format!("UPDATE t SET {change} RETURNING true");
        let result = deployment.target.query_bool(&update).await;
        assert!(result.is_err(), "{change}");
    }
}

/// Of the two values of `size`, either may have had the other's label in between.
#[tokio::test(flavor = "multi_thread")]
async fn types_and_enum_values_are_renamed() {
    let schema = r#"CREATE TYPE mood AS ENUM ('sad', 'a",sad,b')
        CREATE TYPE size AS ENUM ('s', 'l')
        CREATE DOMAIN amount AS int
        CREATE TABLE day (id int, mood mood DEFAULT 'sad', n amount, PRIMARY KEY (id, mood))
        CREATE TYPE tag AS ENUM ('old one')
        CREATE TABLE post (id int PRIMARY KEY, tags tag[])
        CREATE TABLE week (moods mood[]); ALTER TABLE week REPLICA IDENTITY FULL
        CREATE TABLE shirt (id int PRIMARY KEY, sizes size[])
        INSERT INTO day VALUES (1), (2); INSERT INTO post VALUES (1, '{old one}')
        INSERT INTO week VALUES ('{sad}'), ('{sad,sad}'); INSERT INTO shirt VALUES (1, '{s,l}')"#;
    let deployment = Deployment::start([Kind::Postgres; 2], [schema, ""], &[]).await;
    let script = r#"DELETE FROM day WHERE id = 1; INSERT INTO day VALUES (3, 'sad', 3)
        UPDATE week SET moods = '[0:1][1:2]={{sad,NULL},{"a\",sad,b",sad}}' WHERE moods = '{sad}'
        INSERT INTO post VALUES (2, '{old one}')
        ALTER TYPE mood RENAME VALUE 'sad' TO 'it''s \ bad'
        ALTER TYPE tag RENAME VALUE 'old one' TO 'null'
        ALTER TYPE mood RENAME TO feeling; ALTER DOMAIN amount RENAME TO quantity
        ALTER TYPE size RENAME VALUE 's' TO 'small'; ALTER TYPE size RENAME VALUE 'l' TO 'large'
        INSERT INTO day VALUES (4); INSERT INTO post SELECT -id, tags FROM post"#;
    run(&deployment.source, script).await;
    deployment.complete(1).await;
    deployment.assert_same().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_from_postgres_to_mariadb() {
    check_burst([Kind::Postgres, Kind::Mariadb]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_within_mysql9() {
    if TestEnv::new(&[Kind::Mysql9]).await.is_some() {
        check_burst([Kind::Mysql9; 2]).await;
    }
}

/// The swaps are those of gh-ost and pt-online-schema-change.
#[tokio::test(flavor = "multi_thread")]
async fn table_swaps_need_a_sync_and_partition_changes_none() {
    let schema = "CREATE TABLE a (id int PRIMARY KEY)
        CREATE TABLE b (id int PRIMARY KEY)
        CREATE TABLE p (id int PRIMARY KEY) PARTITION BY LIST (id) (PARTITION p1 VALUES IN (1))
        INSERT INTO a VALUES (1)
        INSERT INTO b VALUES (1)
        INSERT INTO p VALUES (1)";
    let deployment = Deployment::start([Kind::Mariadb; 2], [schema, ""], &[]).await;
    for (table, new, old) in [("a", "_a_gho", "_a_del"), ("b", "_b_new", "_b_old")] {
        let script = format!(
            "CREATE TABLE {new} LIKE {table}
            ALTER TABLE {new} ADD n int
            INSERT INTO {new} SELECT id, 7 FROM {table}
            RENAME TABLE {table} TO {old}, {new} TO {table}
            INSERT INTO {table} VALUES (2, 2)
            DROP TABLE {old}"
        );
        run(&deployment.source, &script).await;
    }
    let script = "ALTER TABLE p ADD PARTITION (PARTITION p2 VALUES IN (2))
        INSERT INTO p VALUES (2)
        ALTER TABLE p DROP PARTITION p1";
    run(&deployment.source, script).await;
    deployment.complete(2).await;
    deployment.assert_same().await;
}

/// `retyped` adopts its key with its new column, before a delete that must not cascade to it.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_cascade_needs_a_sync_only_if_it_could_apply_too_early() {
    for target in [Kind::Mariadb, Kind::Postgres] {
        let schema = SHOP.replace(" ON DELETE CASCADE", "");
        let deployment = Deployment::start([Kind::Mariadb, target], [&schema, ""], &[]).await;
        let Deployment {
            lab,
            source,
            target,
            options,
        } = &deployment;
        let script = "ALTER TABLE unused ADD owner int
            UPDATE client SET a = 0
            ALTER TABLE unused ADD CONSTRAINT owned FOREIGN KEY (owner) REFERENCES client (id) ON DELETE CASCADE
            INSERT INTO client (id) VALUES (7), (8)
            INSERT INTO unused VALUES (1, 1, 8), (2, 2, 9), (3, 3, 7)
            DELETE FROM client WHERE id = 9";
        run(source, script).await;
        // A sync would undo this.
        run(target, "INSERT INTO unused VALUES (99, 0)").await;
        lab.follow_until_synced(source, target, options).await;
        let ids = query_strings(target, "SELECT concat(id) FROM unused ORDER BY id").await;
        assert_eq!(ids, ["1", "3", "99"]);
        let is_indexed = match target.kind {
            Kind::Postgres => "SELECT count(*) = 2 FROM pg_indexes WHERE tablename = 'unused'",
            _ => "SELECT count(*) = 3 FROM unused FORCE INDEX (owned)",
        };
        assert_eq!(target.query_bool(is_indexed).await, Ok(true));
        run(target, "DELETE FROM unused WHERE id = 99").await;
        let script = "ALTER TABLE retyped ADD m int
            DELETE FROM client WHERE id = 8
            INSERT INTO unused VALUES (1, 1, 1)
            ALTER TABLE retyped ADD FOREIGN KEY (n) REFERENCES unused (id) ON DELETE CASCADE";
        run(source, script).await;
        deployment.complete(1).await;
        deployment.assert_same().await;
    }
}

/// Only the exchanged names do not show that the DDL has run.
#[tokio::test(flavor = "multi_thread")]
async fn a_crash_between_the_ddl_and_its_checkpoint_is_recovered() {
    let deployment = Deployment::start([Kind::Mariadb; 2], [SHOP, ""], &[]).await;
    run(&deployment.source, SWAP).await;
    let more = "ALTER TABLE retyped RENAME COLUMN n TO m, ADD n int DEFAULT 7
        ALTER TABLE retyped RENAME TO renamed";
    run(&deployment.source, more).await;
    let hold = FaultHold::new();
    let job = deployment.job().args(&["--complete"]);
    let mut job = job
        .env("STERNA_FAULT", &hold.at("follow-after-apply"))
        .spawn();
    job.wait_output("fault point stalls", short_wait()).await;
    job.kill().await;
    let is_altered = "SELECT m = 1 AND n = 7 FROM renamed";
    assert_eq!(deployment.target.query_bool(is_altered).await, Ok(true));
    deployment.complete(1).await;
    deployment.assert_same().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_follow_renames_and_apply_to_backfills() {
    const RULE: &str = "table=[{ name = 'person', column = [{ name = 'note', drop = true }, \
        { name = 'mail', mask = { redact = 'x' } }] }]";
    let schema = "CREATE TABLE person (id int PRIMARY KEY, mail text, note text)
        INSERT INTO person VALUES (1, 'secret', 'secret')";
    let deployment = Deployment::start([Kind::Postgres; 2], [schema, ""], &["--set", RULE]).await;
    let script = "ALTER TABLE person RENAME mail TO old_mail
        ALTER TABLE person RENAME note TO remark
        ALTER TABLE person ADD mail text DEFAULT 'secret'
        ALTER TABLE person ALTER mail DROP DEFAULT
        ALTER TABLE person RENAME TO member
        INSERT INTO member VALUES (2, 'secret', 'secret', 'secret')";
    run(&deployment.source, script).await;
    deployment.complete(0).await;
    let rows = query_strings(
        &deployment.target,
        "SELECT m::text FROM member m ORDER BY id",
    )
    .await;
    assert_eq!(rows, ["(1,x,x)", "(2,x,x)"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_applications_table_is_migrated_in_either_order() {
    let schemas = [
        "CREATE TABLE t (id int PRIMARY KEY, active boolean, old int)
         INSERT INTO t VALUES (1, 1, 1)",
        "CREATE TABLE t (id bigint PRIMARY KEY, active boolean, old int)",
    ];
    let deployment = Deployment::start(
        [Kind::Mariadb, Kind::Postgres],
        schemas,
        &["--target-mode", "truncate"],
    )
    .await;
    let Deployment { source, target, .. } = &deployment;
    let mut job = deployment.job().spawn();
    run(source, "ALTER TABLE t ADD n int DEFAULT 7").await;
    job.wait_output("run on the target: ALTER TABLE", short_wait())
        .await;
    // The existing row lacks the source's value.
    run(target, "ALTER TABLE t ADD n bigint").await;
    until("the table sync", short_wait(), || async {
        (target.query_bool("SELECT n = 7 FROM t").await == Ok(true)).then_some(())
    })
    .await;
    let rename = "ALTER TABLE t RENAME COLUMN old TO fresh";
    run(target, rename).await;
    run(source, "INSERT INTO t VALUES (2, 0, 2, 2)").await;
    job.wait_output("make the same change on the source", short_wait())
        .await;
    job.kill().await;
    run(source, rename).await;
    deployment.complete(0).await;
    let rows = query_strings(target, "SELECT t::text FROM t ORDER BY id").await;
    assert_eq!(rows, ["(1,t,1,7)", "(2,f,2,2)"]);
}

/// Each of these tables could hold the new rows without being altered.
#[tokio::test(flavor = "multi_thread")]
async fn an_applications_table_follows_where_it_had_the_sources_definition() {
    let schema = |default: u32| {
        format!(
            "CREATE TABLE dropped (id int PRIMARY KEY, n int)
         CREATE TABLE required (id int PRIMARY KEY, n int)
         CREATE TABLE defaulted (id int PRIMARY KEY, n int DEFAULT 1)
         CREATE TABLE own (id int PRIMARY KEY, n int DEFAULT {default})"
        )
    };
    for (kind, required) in [
        (Kind::Postgres, "ALTER n SET"),
        (Kind::Mariadb, "MODIFY n int"),
    ] {
        let deployment = Deployment::start(
            [kind; 2],
            [&schema(1), &schema(5)],
            &["--target-mode=truncate"],
        )
        .await;
        let Deployment { source, target, .. } = &deployment;
        let script = format!(
            "ALTER TABLE dropped DROP n
             ALTER TABLE required {required} NOT NULL
             ALTER TABLE defaulted ALTER n SET DEFAULT 2
             ALTER TABLE own ALTER n SET DEFAULT 2
             INSERT INTO dropped VALUES (1)"
        );
        run(source, &script).await;
        deployment.complete(0).await;
        let schema = if kind == Kind::Postgres {
            "current_schema()"
        } else {
            "database()"
        };
        let sql = format!(
            "SELECT concat_ws(' ', table_name, is_nullable, column_default) FROM information_schema.columns \
             WHERE column_name = 'n' AND table_schema = {schema} ORDER BY table_name"
        );
        let columns = query_strings(target, &sql).await;
        assert_eq!(
            columns,
            ["defaulted YES 2", "own YES 5", "required NO"],
            "{kind:?}"
        );
    }
}

/// The second change arrives between the first one's alteration and its sync.
#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_altered_again_before_its_sync_is_not_replaced() {
    let deployment = Deployment::start([Kind::Postgres; 2], [SHOP, ""], &[]).await;
    let Deployment { source, target, .. } = &deployment;
    let oid = query_strings(target, "SELECT 'client'::regclass::oid::text").await;
    run(source, "ALTER TABLE client ADD luck float DEFAULT random()").await;
    let hold = FaultHold::new();
    let mut job = deployment
        .job()
        .env("STERNA_FAULT", &hold.at("follow-after-apply"))
        .spawn();
    job.wait_output("fault point stalls", short_wait()).await;
    run(
        source,
        "ALTER TABLE client DROP old; ALTER TABLE client RENAME TO customer",
    )
    .await;
    hold.release();
    until("the table sync", short_wait(), || async {
        (target
            .query_bool("SELECT count(luck) = 3 FROM customer")
            .await
            == Ok(true))
        .then_some(())
    })
    .await;
    // Every commit rewrites this row, so it must not hold the new plans.
    let is_small = "SELECT length(mark) < 2000 FROM sterna.follow WHERE lane = 0";
    assert_eq!(target.query_bool(is_small).await, Ok(true));
    job.kill().await;
    deployment.complete(0).await;
    deployment.assert_same().await;
    assert_eq!(
        query_strings(target, "SELECT 'customer'::regclass::oid::text").await,
        oid
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_column_of_a_masked_table_needs_a_rule() {
    const RULE: &str =
        "table=[{ name = 'person', column = [{ name = 'mail', mask = { redact = 'x' } }] }]";
    const NAMED: &str = "table=[{ name = 'person', column = [{ name = 'mail', mask = { redact = 'x' } }, \
        { name = 'copy', mask = { redact = 'y' } }, { name = 'age' }] }]";
    let schema = "CREATE TABLE person (id int PRIMARY KEY, mail text)
        INSERT INTO person VALUES (1, 'secret')";
    let mut deployment =
        Deployment::start([Kind::Postgres; 2], [schema, ""], &["--set", RULE]).await;
    let script = "ALTER TABLE person ADD copy text, ADD age int
        UPDATE person SET copy = mail, age = 7";
    run(&deployment.source, script).await;
    let stopped = deployment.refusal(&[]).await;
    assert!(
        stopped.contains("ST2015") && stopped.contains("new column copy"),
        "{stopped}"
    );
    let rows = "SELECT p::text FROM person p";
    assert_eq!(query_strings(&deployment.target, rows).await, ["(1,x)"]);
    deployment.options[1] = NAMED;
    deployment.job().args(&["--complete"]).ok().await;
    assert_eq!(query_strings(&deployment.target, rows).await, ["(1,x,y,7)"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_job_reloads_a_masked_table_once_its_new_column_has_a_rule() {
    let setup = CdcSetup::new(Engine::PostgresPrepared, Engine::PostgresPrepared).setup_sql(|_| {
        vec![
            "CREATE TABLE person (id int PRIMARY KEY, mail text)",
            "INSERT INTO person VALUES (1, 'secret')",
        ]
    });
    let Some(fixture) = setup.build().await else {
        return;
    };
    let (cluster, source, target) = (&fixture.cluster, &fixture.source, &fixture.target);
    let apply = async |more_columns: &str| {
        let options = format!(
            "[follow]\nmode = 'live'\ndrift = 'apply'\n[[table]]\nname = 'person'\n\
             column = [{{ name = 'mail', mask = {{ redact = 'x' }} }}{more_columns}]"
        );
        let path = cluster.job_file(JOB, &source.url, &target.url, &options);
        cluster.sterna(&["apply", "-f", &path]).ok().await;
    };
    apply("").await;
    fixture.until_following().await;
    run(source, "ALTER TABLE person ADD age int DEFAULT 7").await;
    until("the last automatic reload", short_wait(), || async {
        let mut events = cluster.events(JOB).await;
        events.retain(|event| event["event"] == "not_reloaded");
        (events.len() == 5).then_some(())
    })
    .await;
    apply(", { name = 'age' }").await;
    until("the new column", short_wait(), || async {
        let rows = query_strings(target, "SELECT p::text FROM person p").await;
        (rows == ["(1,x,7)"]).then_some(())
    })
    .await;
    fixture.cancel().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resync_asks_whether_two_tables_have_exchanged_names() {
    const RULE: &str = "table=[{ name = 'person', column = [{ name = 'mail', drop = true }] }]";
    let schema = "PRAGMA journal_mode = WAL
        CREATE TABLE person (id int PRIMARY KEY, mail text)
        CREATE TABLE twin (id int PRIMARY KEY, mail text)";
    let deployment = Deployment::start([Kind::Sqlite; 2], [schema, ""], &["--set", RULE]).await;
    let stopped = deployment.refusal(&["--resync"]).await;
    assert!(
        stopped.contains("--accept unknown-effect:twin"),
        "{stopped}"
    );
    let confirmed = ["--accept=unknown-effect:twin", "--resync", "--complete"];
    deployment.job().args(&confirmed).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_untraced_rename_does_not_reveal_masked_values() {
    const RULE: &str =
        "table=[{ name = 'person', column = [{ name = 'mail', mask = { redact = 'x' } }] }]";
    const MOVE: &str = "ALTER TABLE person RENAME TO member
        ALTER TABLE member RENAME mail TO contact
        ALTER TABLE member RENAME age TO years";
    const REUSE_TABLE: &str = "ALTER TABLE person RENAME TO member
        CREATE TABLE person (id int PRIMARY KEY, mail text, age int)";
    const REUSE_COLUMN: &str = "ALTER TABLE person RENAME mail TO contact
        ALTER TABLE person ADD mail text";
    const REPLACE: &str = "DROP TABLE twin
        ALTER TABLE person RENAME TO twin";
    let schema = "PRAGMA journal_mode = WAL
        CREATE TABLE person (id int PRIMARY KEY, mail text, age int)
        CREATE TABLE twin (id int PRIMARY KEY, mail text, age int)
        INSERT INTO person VALUES (1, 'secret', 1)";
    for (script, refused) in [
        (MOVE, "member"),
        (REUSE_TABLE, "member"),
        (REUSE_COLUMN, "person"),
        (REPLACE, "twin"),
    ] {
        let mut resync = vec!["--resync", "--allow-mass-delete"];
        if [REUSE_TABLE, REUSE_COLUMN].contains(&script) {
            resync.push("--accept=unknown-effect:twin");
        }
        for options in [&[][..], &resync[..]] {
            let deployment =
                Deployment::start([Kind::Sqlite; 2], [schema, ""], &["--set", RULE]).await;
            run(&deployment.source, script).await;
            let stopped = deployment.refusal(options).await;
            // A resync cannot rule out that the similar table is the renamed one.
            let refused = if script == MOVE && !options.is_empty() {
                "twin"
            } else {
                refused
            };
            assert!(stopped.contains(&format!("-x {refused}")), "{stopped}");
            let is_hidden = "SELECT count(*) = 0 AND NOT EXISTS (SELECT 1 FROM twin) FROM sqlite_master \
                WHERE name = 'member' OR sql LIKE '%contact%'";
            assert_eq!(deployment.target.query_bool(is_hidden).await, Ok(true));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_after_a_stop_keeps_the_users_definition() {
    let schemas = [
        "CREATE TABLE t (id int PRIMARY KEY, active boolean)
         INSERT INTO t VALUES (1, 1), (2, 0)",
        "CREATE TABLE t (id bigint PRIMARY KEY, active boolean)",
    ];
    let options = [STOP, "--target-mode=truncate"];
    let deployment = Deployment::start([Kind::Mariadb, Kind::Postgres], schemas, &options).await;
    let Deployment { source, target, .. } = &deployment;
    run(
        source,
        "ALTER TABLE t ADD n int DEFAULT 7\nDELETE FROM t WHERE id = 2",
    )
    .await;
    deployment.refusal(&[]).await;
    let stopped = deployment.refusal(&["--reload", "t"]).await;
    assert!(stopped.contains("ADD COLUMN"), "{stopped}");
    run(target, "ALTER TABLE t ADD n bigint").await;
    deployment.complete(0).await;
    let rows = query_strings(target, "SELECT concat(t, pg_typeof(n)) FROM t").await;
    assert_eq!(rows, ["(1,t,7)bigint"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_alter_of_a_partitioned_table_stops_once() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, old int) PARTITION BY LIST (id)
        CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1)
        CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2)";
    let deployment = Deployment::start([Kind::Postgres; 2], [schema, ""], &[STOP]).await;
    let mut job = deployment.job().spawn();
    job.wait_output("in sync", short_wait()).await;
    run(
        &deployment.source,
        "ALTER TABLE t DROP old; INSERT INTO t VALUES (1), (2)",
    )
    .await;
    let stopped = job.finish(short_wait()).await;
    assert!(stopped.stderr.contains("--reload 't,t1,t2'"), "{stopped}");
    run(&deployment.target, "ALTER TABLE t DROP old").await;
    deployment.complete(0).await;
    deployment.assert_same().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migrated_table_that_cannot_be_synced_needs_a_verification() {
    const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY)";
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "unverified").await;
    let target = lab.database(Kind::Postgres, "unverified_copy").await;
    source.exec(&[TABLE, "INSERT INTO t VALUES (1)"]).await;
    target.exec(&[TABLE, "INSERT INTO t VALUES (100)"]).await;
    let options = ["--target-mode=append", "--drift=apply"];
    let job = CutoverFixture::start_with(
        TestDir::new(),
        (&source.url, &target.url),
        "",
        &[],
        &options,
    )
    .await;
    run(
        &target,
        "ALTER TABLE t ADD n int; ALTER TABLE t ALTER n SET DEFAULT 7",
    )
    .await;
    run(
        &source,
        "ALTER TABLE t ADD n int DEFAULT 7; INSERT INTO t VALUES (2)",
    )
    .await;
    let status = job
        .until("the table to be unverified", |status| {
            status.to_string().contains("\"state\":\"unverified\"")
        })
        .await;
    assert_eq!(status["follow"]["in_sync"], false);
    let plan = job.file("repair.json");
    assert_eq!(job.run(&["verify", "--plan", &plan]).await.code, 10);
    let refused = job.run(&["cutover", "--no-reverse"]).await;
    assert!(
        refused.code != 0 && refused.to_string().contains("t (unverified)"),
        "{refused}"
    );
    run(&target, "UPDATE t SET n = 7 WHERE id = 1").await;
    job.run(&["verify"]).await.expect_ok();
    job.until("the job to be in sync", |status| {
        status["follow"]["in_sync"] == true
    })
    .await;
    job.complete().await;
}
