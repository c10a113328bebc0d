//! Several databases merge into one.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::test_env::{Database, Kind};
use test_support::wait::until;

use super::fixture::{LIVE, RunningGroup, Server, query_strings, with_job_file};

const ROWS: &str = "SELECT concat(id, ':', code, ':', hits) FROM orders ORDER BY id";

/// Creates two sources with one order each and the target, and returns them with the job file.
async fn prepare(server: &Server, sharding: &str) -> ([Database; 3], String) {
    let trigger = match server.kind {
        Kind::Postgres => {
            "CREATE FUNCTION hit() RETURNS trigger LANGUAGE plpgsql AS \
            'BEGIN NEW.hits := NEW.hits + 1; RETURN NEW; END'; \
            CREATE TRIGGER hit BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION hit()"
        }
        _ => {
            "CREATE DEFINER = mover TRIGGER hit BEFORE INSERT ON orders FOR EACH ROW SET NEW.hits = NEW.hits + 1"
        }
    };
    let schema = [
        "CREATE TABLE countries (id int PRIMARY KEY)",
        "INSERT INTO countries VALUES (1)",
        "CREATE TABLE orders (id serial PRIMARY KEY, code varchar(9) UNIQUE, hits int DEFAULT 0, \
         country int DEFAULT 1, FOREIGN KEY (country) REFERENCES countries (id))",
        trigger,
    ];
    let (eu, us) = (
        server.create("eu", &schema).await,
        server.create("us", &schema).await,
    );
    eu.exec(&["INSERT INTO orders (id, code) VALUES (10, 'a')"])
        .await;
    us.exec(&["INSERT INTO orders (id, code) VALUES (21, 'b')"])
        .await;
    (
        [eu, us, server.create("merged", &[]).await],
        job_file(server, sharding),
    )
}

fn job_file(server: &Server, sharding: &str) -> String {
    format!(
        "sources = [{{ name = 'eu', url = '{}' }}, {{ name = 'us', url = '{}' }}]\n\
         target = {{ url = '{}' }}\nsharding = {{ {sharding} reference = ['countries'] }}\n",
        server.url("eu"),
        server.url("us"),
        server.url("merged")
    )
}

async fn failed_checks(dir: &TestDir, job: &str) -> Vec<String> {
    let report = with_job_file(dir, job, &["check", "-o", "json"])
        .run()
        .await
        .json();
    let checks = report["checks"].as_array().expect("checks").iter();
    let failed = checks.filter(|check| check["verdict"] == "failed");
    failed
        .filter_map(|check| Some(check["name"].as_str()?.to_owned()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicts_are_found_before_the_sources_are_copied() {
    let (server, dir) = (Server::start(Kind::Mariadb, &[]).await, TestDir::new());
    let ([_, us, merged], job) = prepare(&server, "").await;
    for (change, undo, check) in [
        (
            "INSERT INTO countries VALUES (2)",
            "DELETE FROM countries WHERE id = 2",
            "reference-tables",
        ),
        (
            "ALTER TABLE orders ADD extra int",
            "ALTER TABLE orders DROP extra",
            "merge-schemas",
        ),
    ] {
        us.exec(&[change]).await;
        assert_eq!(failed_checks(&dir, &job).await, [check]);
        us.exec(&[undo]).await;
    }
    let excluding = format!("{job}tables = {{ exclude = ['secrets'] }}\n");
    assert_eq!(failed_checks(&dir, &excluding).await, ["table-patterns"]);
    us.exec(&["CREATE TABLE secrets (id int)"]).await;
    assert_eq!(failed_checks(&dir, &excluding).await, [""; 0]);
    us.exec(&["DROP TABLE secrets"]).await;
    us.exec(&["ALTER TABLE orders ADD CONSTRAINT named CHECK (code <> '')"])
        .await;
    let warned = with_job_file(&dir, &job, &["check"]).ok().await;
    assert!(warned.stdout.contains("CHECK named of"), "{warned}");
    us.exec(&["ALTER TABLE orders DROP CONSTRAINT named"]).await;
    // The codes are equal only in the target's collation.
    us.exec(&["INSERT INTO orders (id, code) VALUES (10, 'A')"])
        .await;
    let report = with_job_file(&dir, &job, &["check", "--data", "-o", "json"])
        .run()
        .await
        .json();
    let findings = report["data"].to_string();
    assert_ne!(report["exit_code"], 0, "{report:#}");
    assert!(
        findings.contains(" in us")
            && findings.contains("primary key (")
            && findings.contains("unique key code"),
        "{report:#}"
    );
    us.exec(&["DELETE FROM orders WHERE id = 10"]).await;

    with_job_file(&dir, &job, &["clone"])
        .run()
        .await
        .expect_ok();
    merged
        .exec(&["INSERT INTO orders (code) VALUES ('c')"])
        .await;
    assert_eq!(
        query_strings(&merged, ROWS).await,
        ["10:a:1", "21:b:1", "22:c:1"]
    );
    assert!(
        failed_checks(&dir, &job)
            .await
            .contains(&"merge-target".to_owned())
    );
}

async fn merge_and_fail_back(kind: Kind) {
    let server = Server::start(kind, &[]).await;
    let ([eu, us, merged], job) = prepare(&server, "method = 'modulo', key = 'id',").await;
    if kind != Kind::Postgres {
        // A trigger would fire on the changes that are replicated back.
        for source in [&eu, &us] {
            source
                .exec(&[
                    "DROP TRIGGER hit",
                    "ALTER TABLE orders ALTER hits SET DEFAULT 1",
                ])
                .await;
        }
    }
    let group = RunningGroup::start(TestDir::new(), &(job + LIVE)).await;
    us.exec(&[
        "INSERT INTO countries VALUES (2)",
        "INSERT INTO orders (id, code) VALUES (23, 'c')",
    ])
    .await;
    let refused = group.run(&["cutover", "--yes", "--wait"]).await.to_string();
    assert!(
        refused.contains("ST7002") && refused.contains("reference-tables"),
        "{refused}"
    );
    eu.exec(&["INSERT INTO countries VALUES (2)"]).await;
    group.switch("cutover").await;
    merged
        .exec(&[
            "INSERT INTO countries VALUES (3)",
            "INSERT INTO orders (id, code) VALUES (24, 'd'), (25, 'e')",
        ])
        .await;
    group.switch("reverse").await;
    assert_eq!(query_strings(&eu, ROWS).await, ["10:a:1", "24:d:1"]);
    assert_eq!(
        query_strings(&us, ROWS).await,
        ["21:b:1", "23:c:1", "25:e:1"]
    );
    for source in [&eu, &us] {
        assert_eq!(
            query_strings(source, "SELECT concat(id) FROM countries ORDER BY 1").await,
            ["1", "2", "3"]
        );
    }
    group.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_shards_merge_and_fail_back() {
    Box::pin(merge_and_fail_back(Kind::Postgres)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_shards_merge_and_fail_back() {
    Box::pin(merge_and_fail_back(Kind::Mariadb)).await;
}

/// Adds a reference table and its child to a merge, and then reloads each table in each member. Only
/// the tables in `reloadable` accept that.
async fn add_and_reload_tables(kind: Kind, sharding: &str, reloadable: &[&str]) {
    let server = Server::start(kind, &[]).await;
    // A new table that resembles this filtered one would be refused as a possible rename.
    let schema = ["CREATE TABLE orders (code text, note text, id int PRIMARY KEY)"];
    let (eu, us) = (
        server.create("eu", &schema).await,
        server.create("us", &schema).await,
    );
    eu.exec(&["INSERT INTO orders (id) VALUES (2)"]).await;
    us.exec(&["INSERT INTO orders (id) VALUES (3)"]).await;
    let merged = server.create("merged", &[]).await;
    let job =
        job_file(&server, sharding) + "table = [{ name = 'orders', filter = 'id > 0' }]" + LIVE;
    let group = RunningGroup::start(TestDir::new(), &job).await;
    for source in [&eu, &us] {
        source
            .exec(&[
                "CREATE TABLE countries (id int PRIMARY KEY)",
                "INSERT INTO countries VALUES (2), (3)",
                "CREATE TABLE later (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES countries (id))",
                "INSERT INTO later SELECT id FROM orders",
            ])
            .await;
    }
    reload_new_tables(&group, "countries,later").await;
    for table in ["orders", "countries", "later"] {
        let rows = format!("SELECT concat(id) FROM {table} ORDER BY 1");
        for member in ["shop.eu", "shop.us"] {
            let reload = ["reload", "-j", member, "-t", table];
            let output = group.sterna(&reload).run().await;
            group.until_in_sync().await;
            assert_eq!(
                query_strings(&merged, &rows).await,
                ["2", "3"],
                "{reload:?}"
            );
            assert_eq!(output.code == 0, reloadable.contains(&table), "{output}");
        }
    }
    group.complete().await;
}

/// Adds tables to both members, and asserts that neither reload fails.
async fn reload_new_tables(group: &RunningGroup, tables: &str) {
    group.run(&["reload", "-t", tables]).await.expect_ok();
    until("both reloads", short_wait(), || async {
        let events = group.run(&["events", "-o", "json"]).await.stdout;
        assert!(!events.contains("\"not_reloaded\""), "{events}");
        (events.matches("\"reloaded\"").count() == 2).then_some(())
    })
    .await;
    group.until_in_sync().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reloads_keep_the_rows_of_other_shards() {
    let sharding = "method = 'modulo', key = 'id',";
    Box::pin(add_and_reload_tables(
        Kind::Postgres,
        sharding,
        &["orders", "later"],
    ))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reloads_keep_the_rows_of_other_sources_with_the_same_filter() {
    Box::pin(add_and_reload_tables(Kind::Mariadb, "", &[])).await;
}

/// Creates three tables that cascade in a chain. Each has the `ids` of a MariaDB sequence table.
async fn create_chain(server: &Server, name: &str, ids: &str) -> Database {
    let database = server
        .create(name, &["CREATE TABLE a (id int PRIMARY KEY)"])
        .await;
    let actions = "ON DELETE CASCADE ON UPDATE CASCADE";
    let columns = "id int PRIMARY KEY, up int, CONSTRAINT";
    database
        .exec(&[
            format!("CREATE TABLE b ({columns} b_up FOREIGN KEY (up) REFERENCES a (id) {actions})"),
            format!("CREATE TABLE c ({columns} c_up FOREIGN KEY (up) REFERENCES b (id) {actions})"),
            format!("INSERT INTO a SELECT seq FROM {ids}"),
            format!("INSERT INTO b SELECT seq, seq FROM {ids}"),
            format!("INSERT INTO c SELECT seq, seq FROM {ids}"),
        ])
        .await;
    database
}

/// Deletes, reuses and updates one parent key each, starting at `id`.
async fn cascade(source: &Database, id: usize) {
    source
        .exec(&[
            format!("DELETE FROM a WHERE id IN ({id}, {id} + 1)"),
            format!("INSERT INTO a VALUES ({id})"),
            format!("INSERT INTO b VALUES ({id}, {id})"),
            format!("INSERT INTO c VALUES (-{id}, {id})"),
            format!("UPDATE a SET id = -id WHERE id = {id} + 2"),
        ])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unlogged_cascades_reach_exactly_the_rows_of_their_source() {
    let (server, dir) = (Server::start(Kind::Mariadb, &[]).await, TestDir::new());
    let eu = create_chain(&server, "eu", "seq_1_to_20").await;
    let us = create_chain(&server, "us", "seq_101_to_120").await;
    let (merged, job) = (
        server.create("merged", &[]).await,
        job_file(&server, "") + LIVE,
    );
    let cycle =
        "ALTER TABLE a ADD CONSTRAINT back FOREIGN KEY (id) REFERENCES c (id) ON DELETE CASCADE";
    eu.exec(&[cycle]).await;
    assert!(
        failed_checks(&dir, &job)
            .await
            .contains(&"log-tables".to_owned())
    );
    eu.exec(&["ALTER TABLE a DROP FOREIGN KEY back"]).await;

    // Both members wait after each of the three tables.
    let holds = [FaultHold::new(), FaultHold::new(), FaultHold::new()];
    let fault = |hit: usize| format!("{}@{}", holds[hit / 2].at("worker-after-commit"), hit + 1);
    let process = with_job_file(&dir, &job, &["clone"])
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &Vec::from_iter((0..6).map(fault)).join(","))
        .spawn();
    for (level, hold) in (1_usize..).zip(holds) {
        until("both copies of a table", short_wait(), || async {
            (process.err().matches("fault point stalls").count() >= 2 * level).then_some(())
        })
        .await;
        cascade(&eu, 3 * level).await;
        hold.release();
    }
    let group = RunningGroup::attach(dir, process).await;
    cascade(&us, 101).await;
    group.run(&["verify"]).await.expect_ok();
    // This parent never reaches the target, so its key causes no conflict.
    eu.exec(&[
        "BEGIN",
        "INSERT INTO a VALUES (110)",
        "DELETE FROM a WHERE id = 110",
        "COMMIT",
    ])
    .await;
    until("the member to stop", short_wait(), || async {
        group.process.err().contains("(up) = (110)").then_some(())
    })
    .await;
    for table in ["b", "c"] {
        let rows = |name: &str| format!("SELECT concat(id, ':', up) FROM {name}.{table}");
        let both = format!("{} UNION ALL {} ORDER BY 1", rows("eu"), rows("us"));
        let found = query_strings(&merged, &(rows("merged") + " ORDER BY 1")).await;
        assert_eq!(found, query_strings(&merged, &both).await, "{table}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reference_table_can_be_added_but_a_dropped_cascade_stops_the_merge() {
    let server = Server::start(Kind::Mariadb, &[]).await;
    let eu = create_chain(&server, "eu", "seq_1_to_1").await;
    let us = create_chain(&server, "us", "seq_2_to_2").await;
    let (merged, job) = (
        server.create("merged", &[]).await,
        job_file(&server, "") + LIVE,
    );
    let group = RunningGroup::start(TestDir::new(), &job).await;
    for source in [&eu, &us] {
        source
            .exec(&["CREATE TABLE later (id int PRIMARY KEY) SELECT 1 AS id"])
            .await;
    }
    let job = job.replace("countries", "later");
    with_job_file(&group.dir, &job, &["-C", &group.address, "apply"])
        .ok()
        .await;
    reload_new_tables(&group, "later").await;

    eu.exec(&["ALTER TABLE b DROP FOREIGN KEY b_up", "DELETE FROM a"])
        .await;
    let ended = group.process.finish(short_wait()).await;
    assert!(ended.stderr.contains("ST2015"), "{ended}");
    assert_eq!(
        query_strings(&merged, "SELECT concat(id) FROM b ORDER BY 1").await,
        ["1", "2"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn row_security_of_one_source_refuses_a_merge() {
    let (server, dir) = (Server::start(Kind::Postgres, &[]).await, TestDir::new());
    let ([eu, us, _], job) = prepare(&server, "").await;
    us.exec(&["CREATE POLICY only_us ON orders USING (true)"])
        .await;
    let warned = with_job_file(&dir, &job, &["check"]).ok().await;
    assert!(warned.stdout.contains("policy only_us"), "{warned}");
    us.exec(&["ALTER TABLE orders ENABLE ROW LEVEL SECURITY"])
        .await;
    for (change, is_refused) in [
        ("SELECT 1", true),
        ("ALTER TABLE orders ENABLE ROW LEVEL SECURITY", true),
        ("CREATE POLICY only_us ON orders USING (id < 0)", true),
        ("ALTER POLICY only_us ON orders USING (true)", false),
    ] {
        eu.exec(&[change]).await;
        let failed = failed_checks(&dir, &job).await;
        assert_eq!(
            failed.contains(&"merge-schemas".to_owned()),
            is_refused,
            "{change}: {failed:?}"
        );
    }
}

/// Starts a merge of two shards whose keys have the given identity options.
async fn merge_identities(server: &Server, options: [&str; 2]) -> (RunningGroup, [Database; 2]) {
    let [first, second] = options.map(|options| {
        format!("CREATE TABLE orders (id int GENERATED BY DEFAULT AS IDENTITY ({options}) PRIMARY KEY, tenant int)")
    });
    let eu = server.create("eu", &[first.as_str()]).await;
    server.create("us", &[second.as_str()]).await;
    let merged = server.create("merged", &[]).await;
    let job = job_file(server, "method = 'modulo', key = 'tenant',") + LIVE;
    (
        RunningGroup::start(TestDir::new(), &job).await,
        [eu, merged],
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merged_sequence_must_have_room_for_all_sources() {
    let server = Server::start(Kind::Postgres, &[]).await;
    let (group, [_, merged]) =
        Box::pin(merge_identities(&server, ["MAXVALUE 100", "MINVALUE 101"])).await;
    // Either member may have created the table.
    merged
        .exec(&["ALTER SEQUENCE orders_id_seq MINVALUE 1 MAXVALUE 100 START 1 RESTART"])
        .await;
    let refused = group.run(&["cutover", "--yes", "--wait"]).await.to_string();
    assert!(refused.contains("merge-sequences"), "{refused}");
    merged
        .exec(&["ALTER SEQUENCE orders_id_seq NO MAXVALUE"])
        .await;
    group.switch("cutover").await;
    merged
        .exec(&["INSERT INTO orders (tenant) SELECT 0 FROM generate_series(1, 101)"])
        .await;
    group.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_need_their_own_series_for_a_failback() {
    let server = Server::start(Kind::Postgres, &[]).await;
    let (group, [eu, _]) = Box::pin(merge_identities(&server, ["START 1", "START 1000"])).await;
    let refused = group.run(&["cutover", "--yes", "--wait"]).await.to_string();
    assert!(refused.contains("way-back-keys"), "{refused}");
    eu.exec(&["ALTER SEQUENCE orders_id_seq MAXVALUE 999"])
        .await;
    let checked = group.run(&["cutover", "--dry-run"]).await.to_string();
    assert!(!checked.contains("the same values"), "{checked}");
}

/// Creates two MariaDB shards with a sequence for their keys and one that no column uses.
async fn create_with_sequences(server: &Server, options: &str) -> [Database; 3] {
    let [ids, tickets] = ["ids", "tickets"].map(|name| format!("CREATE SEQUENCE {name} {options}"));
    let orders = "CREATE TABLE orders (id int DEFAULT NEXTVAL(ids) PRIMARY KEY, tenant int)";
    let schema = [ids.as_str(), tickets.as_str(), orders];
    [
        server.create("eu", &schema).await,
        server.create("us", &schema).await,
        server.create("merged", &[]).await,
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_does_not_complete_until_its_sequences_have_room() {
    let (server, dir) = (Server::start(Kind::Mariadb, &[]).await, TestDir::new());
    let [_, us, merged] = create_with_sequences(&server, "MAXVALUE 100").await;
    // The cache takes all values up to the limit.
    us.exec(&["DO NEXTVAL(tickets)"]).await;
    let job = job_file(&server, "");
    let refused = with_job_file(&dir, &job, &["clone"]).run().await;
    assert!(
        refused.code != 0 && refused.to_string().contains("merge-sequences"),
        "{refused}"
    );
    merged
        .exec(&["ALTER SEQUENCE tickets NO MAXVALUE RESTART"])
        .await;
    with_job_file(&dir, &job, &["clone"]).ok().await;
    let next = query_strings(&merged, "SELECT concat(NEXTVAL(tickets))").await;
    assert_eq!(next, ["101"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_sequences_need_their_own_series_for_a_failback() {
    let server = Server::start(Kind::Mariadb, &[]).await;
    create_with_sequences(&server, "NOCACHE").await;
    let job = job_file(&server, "method = 'modulo', key = 'tenant',") + LIVE;
    let group = RunningGroup::start(TestDir::new(), &job).await;
    let refused = group.run(&["cutover", "--dry-run"]).await.to_string();
    for part in ["way-back-keys", "orders.id", "sequence tickets"] {
        assert!(refused.contains(part), "{part}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mariadb_sequence_keeps_its_range_through_a_failback() {
    let server = Server::start(Kind::Mariadb, &[]).await;
    let [eu, us, merged] = create_with_sequences(&server, "NOCACHE").await;
    eu.exec(&[
        "ALTER SEQUENCE ids MAXVALUE 999",
        "ALTER SEQUENCE tickets INCREMENT 2 RESTART 1",
    ])
    .await;
    us.exec(&[
        "ALTER SEQUENCE ids RESTART 1000",
        "ALTER SEQUENCE tickets INCREMENT 2 RESTART 2",
    ])
    .await;
    let job = job_file(&server, "method = 'modulo', key = 'tenant',") + LIVE;
    let group = RunningGroup::start(TestDir::new(), &job).await;
    merged.exec(&["ALTER SEQUENCE ids NO MAXVALUE"]).await;
    group.switch("cutover").await;
    merged
        .exec(&["INSERT INTO orders (tenant) VALUES (1)"])
        .await;
    group.switch("reverse").await;
    assert_eq!(
        query_strings(&eu, "SELECT concat(NEXTVAL(ids))").await,
        ["1"]
    );
    group.complete().await;
}
