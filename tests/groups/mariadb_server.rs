//! One job moves the databases of a MariaDB server, with everything that connects them.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, TestDir, short_wait};
use test_support::servers::mysql9::Mysql9;
use test_support::test_env::Kind;
use test_support::wait::until;

use super::fixture::{ACCOUNT, LIVE, RunningGroup, Server, query_strings, with_job_file};
use crate::faults::fixture::server_control::HeldSession;
use crate::faults::fixture::server_pool::TestServer;

/// Tables, views and sequences share their names across databases.
const SCHEMA: [&str; 20] = [
    "CREATE DATABASE app CHARACTER SET utf8mb4 COLLATE utf8mb4_bin COMMENT 'it''s */ ours'",
    "CREATE DATABASE `app.eu` CHARACTER SET latin1",
    "CREATE DATABASE app_empty COLLATE utf8mb4_czech_ci",
    "CREATE DATABASE tmp_1",
    "CREATE TABLE tmp_1.items (id INT PRIMARY KEY)",
    "CREATE SEQUENCE app.ids START WITH 500",
    "CREATE SEQUENCE `app.eu`.ids START WITH 100 NOCACHE",
    "CREATE TABLE app.items (id INT AUTO_INCREMENT PRIMARY KEY)",
    "CREATE TABLE `app.eu`.items (id INT PRIMARY KEY DEFAULT NEXTVAL(`app.eu`.ids), parent INT, \
     CONSTRAINT up FOREIGN KEY (parent) REFERENCES app.items (id) ON DELETE CASCADE)",
    "CREATE TABLE `app.eu`.audit (id INT)",
    "CREATE FUNCTION `app.eu`.twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n",
    "CREATE VIEW `app.eu`.report AS SELECT id, parent FROM `app.eu`.items",
    "CREATE VIEW app.report AS SELECT `app.eu`.twice(r.id) AS n FROM `app.eu`.report r JOIN app.items i ON i.id = r.parent",
    "CREATE EVENT `app.eu`.sweep ON SCHEDULE EVERY 1 YEAR STARTS '2037-01-01' DO DELETE FROM audit",
    "INSERT INTO app.items VALUES (1), (2), (3)",
    "INSERT INTO `app.eu`.items (parent) VALUES (1), (2), (3)",
    "INSERT INTO `app.eu`.audit VALUES (1), (1)",
    "CREATE TABLE app.tags (id INT AUTO_INCREMENT PRIMARY KEY, item INT, \
     FOREIGN KEY (item) REFERENCES app.items (id) ON DELETE CASCADE)",
    "CREATE TABLE app.secrets (id INT PRIMARY KEY)",
    "CREATE TABLE `app.eu`.secrets (id INT PRIMARY KEY)",
];

async fn query(server: &Server, sql: &str) -> Vec<String> {
    query_strings(&server.database(""), sql).await
}

/// Describes the definitions and rows of the databases whose names start with `app`.
async fn dump(server: &Server) -> Vec<String> {
    let mut lines = Vec::new();
    for (columns, catalog, database) in [
        (
            "default_collation_name, schema_comment",
            "schemata",
            "schema_name",
        ),
        (
            "table_name, column_name, column_type, column_default",
            "columns",
            "table_schema",
        ),
        (
            "table_name, unique_constraint_schema, delete_rule",
            "referential_constraints",
            "constraint_schema",
        ),
        ("table_name, view_definition", "views", "table_schema"),
        (
            "routine_name, database_collation",
            "routines",
            "routine_schema",
        ),
        (
            "trigger_name, action_statement",
            "triggers",
            "trigger_schema",
        ),
        ("event_name", "events", "event_schema"),
    ] {
        let sql = format!(
            "SELECT CONCAT_WS('|', {database}, {columns}) FROM information_schema.{catalog} WHERE {database} LIKE 'app%'"
        );
        lines.extend(query(server, &sql).await);
    }
    let selects = "SELECT CONCAT('SELECT CONCAT_WS(0x7C, ', QUOTE(table_schema), ', ', QUOTE(table_name), ', ', \
        GROUP_CONCAT(column_name ORDER BY ordinal_position), ') FROM `', table_schema, '`.', table_name) \
        FROM information_schema.columns WHERE table_schema LIKE 'app%' AND table_name <> 'ids' \
        GROUP BY table_schema, table_name";
    for sql in query(server, selects).await {
        lines.extend(query(server, &sql).await);
    }
    lines.retain(|line| !line.contains("sterna_") && !line.contains("secrets"));
    lines.sort();
    lines
}

async fn change_server(server: &Server, verb: &str) {
    let (from, to) = match verb {
        "cutover" => ("app", "`app.eu`"),
        _ => ("`app.eu`", "app"),
    };
    server
        .process
        .exec(&[
            "DELETE FROM app.items ORDER BY id LIMIT 1",
            &format!("ALTER TABLE `app.eu`.items ADD at_{verb} INT DEFAULT 7"),
            "INSERT INTO `app.eu`.items (parent) VALUES (3)",
            &format!("ALTER DATABASE app_empty COMMENT '{verb}'"),
            &format!("CREATE DATABASE app_empty_{verb} CHARACTER SET latin2"),
            &format!("CREATE DATABASE app_{verb} CHARACTER SET ascii"),
            &format!("CREATE TABLE app_{verb}.items (id INT PRIMARY KEY) SELECT 1 AS id"),
            &format!("CREATE VIEW app_{verb}.report AS SELECT id FROM app.items"),
            &format!("INSERT INTO {from}.tags VALUES (NULL, 3)"),
            &format!("RENAME TABLE {from}.tags TO {to}.tags"),
            &format!("INSERT INTO {to}.tags VALUES (NULL, 3)"),
        ])
        .await;
}

async fn running_events(server: &Server) -> String {
    let sql = "SELECT event_name FROM information_schema.events WHERE status = 'ENABLED'";
    query(server, sql).await.join(" ")
}

/// Asserts that `old` rejects writes, and that a job for one database may not overwrite `new`.
async fn assert_retired(old: &Server, new: &Server, dir: &TestDir, verb: &str) {
    let [from, to] = [old, new].map(|server| server.url("app.eu"));
    let overwrite = ["check", &from, &to, "--target-mode", "recreate"];
    let refused = Sterna::new(dir.path(), &overwrite).run().await.to_string();
    assert!(refused.contains("target-active"), "{refused}");

    let mut session = HeldSession::connect(&old.database("app")).await;
    for table in ["app.items", "`app.eu`.audit", &format!("app_{verb}.items")] {
        assert!(
            session
                .run(&format!("INSERT INTO {table} VALUES (99)"))
                .await
                .is_err(),
            "{table}"
        );
    }
}

/// Switches once the new table of `database` has reached `new`, and returns the output.
async fn switch_with_table(
    group: &RunningGroup,
    verb: &str,
    new: &Server,
    database: &str,
) -> String {
    let added = format!(
        "SELECT table_name FROM information_schema.tables WHERE table_schema = '{database}' \
         AND table_type = 'BASE TABLE'"
    );
    until("the new table", short_wait(), || async {
        query(new, &added).await.pop()
    })
    .await;
    // A switch is refused until the new table has joined the job.
    let switched = until("the reload to end", short_wait(), || async {
        let output = group.run(&[verb, "--yes", "--wait"]).await;
        (!output.to_string().contains("ST1007")).then_some(output)
    })
    .await;
    switched.expect_ok();
    switched.to_string()
}

async fn servers() -> (Server, Server, String) {
    let settings = ["log_bin_trust_function_creators=1"];
    let (source, target) = (
        Server::start(Kind::Mariadb, &settings).await,
        Server::start(Kind::Mariadb, &settings).await,
    );
    source.process.exec(&SCHEMA).await;
    let job = format!(
        "source = {{ url = '{}' }}\ntarget = {{ url = '{}' }}\ndatabases = {{ exclude = ['tmp_*'] }}\n\
         tables = {{ exclude = ['secrets'] }}\n",
        source.server_url().await,
        target.server_url().await
    );
    (source, target, job)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_keeps_objects_and_accounts_that_span_databases() {
    let ((source, target, job), dir) = (servers().await, TestDir::new());
    source.process.exec(&[
        "CREATE TRIGGER app.audited AFTER INSERT ON app.items FOR EACH ROW INSERT INTO `app.eu`.audit VALUES (NEW.id)",
        "CREATE USER reader IDENTIFIED BY 'secret', clerk",
        "GRANT SELECT, PROCESS ON *.* TO reader",
        "GRANT INSERT ON `app\\_%`.* TO clerk",
        "GRANT CREATE ON `future%`.* TO clerk",
"GRANT UPDATE (parent) ON `app.eu`.items TO clerk",
    ]).await;
    target
        .process
        .exec(&[&format!(
            "GRANT CREATE USER, GRANT OPTION ON *.* TO {ACCOUNT}"
        )])
        .await;
    for command in ["check", "plan"] {
        with_job_file(&dir, &job, &[command])
            .run()
            .await
            .expect_ok();
    }
    assert_eq!(dump(&target).await, [""; 0]);

    for command in [&["clone", "--grants"][..], &["verify"]] {
        with_job_file(&dir, &job, command).run().await.expect_ok();
    }
    for server in [&source, &target] {
        server
            .process
            .exec(&[
                "INSERT INTO app.items VALUES ()",
                "INSERT INTO `app.eu`.items (parent) VALUES (4)",
            ])
            .await;
    }
    assert_eq!(dump(&target).await, dump(&source).await);
    for sql in ["SHOW GRANTS FOR reader", "SHOW GRANTS FOR clerk"] {
        let mut grants = [query(&target, sql).await, query(&source, sql).await];
        grants.iter_mut().for_each(|lines| lines.sort());
        assert_eq!(grants[0], grants[1]);
    }
    let excluded = "SELECT table_name FROM information_schema.tables WHERE table_name = 'secrets' OR table_schema = 'tmp_1'";
    assert_eq!(query(&target, excluded).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_and_new_databases_survive_cutover_and_failback() {
    let (source, target, job) = servers().await;
    target
        .create(
            "other",
            &["CREATE EVENT tick ON SCHEDULE EVERY 1 YEAR STARTS '2037-01-01' DO DO 1"],
        )
        .await;
    let job = job + &LIVE.replace("[follow]", "[follow]\ndrift = 'apply'");
    let group = RunningGroup::start(TestDir::new(), &job).await;
    let readers =
        "SELECT command FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'";
    until("a single binlog reader", short_wait(), || async {
        (query(&source, readers).await.len() == 1).then_some(())
    })
    .await;
    let pending = "ALTER DATABASE app COMMENT 'applied at the cutover'";
    source.process.exec(&[pending]).await;
    group.run(&["verify"]).await.expect_ok();

    for (verb, old, new) in [("cutover", &source, &target), ("reverse", &target, &source)] {
        target
            .process
            .exec(&[&format!(
                "CREATE TABLE other.before_{verb} (id INT PRIMARY KEY)"
            )])
            .await;
        change_server(old, verb).await;
        if verb == "reverse" {
            let triggers = "SELECT trigger_name FROM information_schema.triggers \
                WHERE event_object_schema = 'app' AND event_object_table = 'tags'";
            until("the moved table's write block", short_wait(), || async {
                (query(new, triggers).await.len() == 3).then_some(())
            })
            .await;
        }
        switch_with_table(&group, verb, new, &format!("app_{verb}")).await;
        assert_eq!(dump(new).await, dump(old).await, "{verb}");

        assert_retired(old, new, &group.dir, verb).await;
        assert_eq!(
            running_events(old).await,
            if verb == "cutover" { "" } else { "tick" }
        );
        assert!(running_events(new).await.contains("sweep"));
        target
            .process
            .exec(&[&format!("INSERT INTO other.before_{verb} VALUES (1)")])
            .await;
    }
    let progress = group.process.err();
    assert!(!progress.contains("view app_cutover.report"), "{progress}");
    group.complete().await;
    assert_eq!(query(&source, "SHOW DATABASES LIKE 'other'").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_loses_keys_between_databases_only_with_acceptance() {
    let source = Server::start(Kind::Mariadb, &["log_bin_trust_function_creators=1"]).await;
    let (target, dir) = (Server::start(Kind::Postgres, &[]).await, TestDir::new());
    let parents = source
        .create(
            "app",
            &[
                "CREATE TABLE items (id INT PRIMARY KEY)",
                "INSERT INTO items VALUES (1), (2)",
            ],
        )
        .await;
    let children = [
        "CREATE TABLE tags (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES app.items (id) ON DELETE CASCADE)",
        "INSERT INTO tags VALUES (1), (2)",
    ];
    source.create("app_eu", &children).await;
    let job = format!(
        "source = {{ url = '{}' }}\ntarget = {{ url = '{}' }}\ndatabases = {{ include = ['app*'] }}{LIVE}",
        source.server_url().await,
        target.server_url().await
    );
    let refused = with_job_file(&dir, &job, &["check"])
        .run()
        .await
        .to_string();
    assert!(
        refused.contains("omitted-protection:") && !refused.contains("not copied"),
        "{refused}"
    );

    let clone = with_job_file(
        &dir,
        &job,
        &["clone", "--accept", "omitted-protection:tags"],
    )
    .spawn();
    let group = RunningGroup::attach(dir, clone).await;
    parents.exec(&["DELETE FROM items WHERE id = 1"]).await;
    group.switch("cutover").await;
    assert_eq!(
        query_strings(&target.database("app_eu"), "SELECT id::text FROM tags").await,
        ["2"]
    );
    group.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failback_from_mysql_creates_databases_and_names_their_objects() {
    let Some(mysql) = Mysql9::start() else { return };
    let target = Server {
        kind: Kind::Mariadb,
        process: TestServer::Mysql9(mysql),
    };
    let account = [
        format!("CREATE USER {ACCOUNT}"),
        format!("GRANT ALL ON *.* TO {ACCOUNT}"),
    ];
    target.database("").exec(&account).await;
    let source = Server::start(Kind::Mariadb, &["log_bin_trust_function_creators=1"]).await;
    source
        .create("app", &["CREATE TABLE items (id INT PRIMARY KEY)"])
        .await;
    let job = format!(
        "source = {{ url = '{}' }}\ntarget = {{ url = '{}' }}\ndatabases = {{ include = ['app*'] }}{}",
        source.server_url().await,
        target.url("").trim_end_matches('/'),
        LIVE.replace("[follow]", "[follow]\ndrift = 'apply'")
    );
    let group = RunningGroup::start(TestDir::new(), &job).await;
    group.switch("cutover").await;
    let changes = [
        "CREATE DATABASE app_empty CHARACTER SET latin2",
        "CREATE DATABASE app_new CHARACTER SET ascii",
        "CREATE VIEW app_new.report AS SELECT id FROM app.items",
        "CREATE TABLE app_new.items (id INT PRIMARY KEY)",
    ];
    target.database("").exec(&changes).await;
    let switched = switch_with_table(&group, "reverse", &source, "app_new").await;
    assert!(switched.contains("view app_new.report"), "{switched}");
    let charsets = "SELECT default_character_set_name FROM information_schema.schemata \
        WHERE schema_name LIKE 'app_%' ORDER BY schema_name";
    assert_eq!(query(&source, charsets).await, ["latin2", "ascii"]);
    group.complete().await;
}

/// Starts a group, and runs `sql` on the source while its first cutover blocks writes.
async fn interrupt_cutover(source: &Server, job: &str, sql: &[&str]) -> RunningGroup {
    let (dir, hold) = (TestDir::new(), FaultHold::new());
    let clone = with_job_file(&dir, &format!("{job}{LIVE}"), &["clone"]);
    let clone = clone
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &hold.at("cutover-closed"))
        .spawn();
    let mut group = RunningGroup::attach(dir, clone).await;
    group.run(&["cutover", "--yes"]).await.expect_ok();
    group
        .process
        .wait_output("fault point stalls", short_wait())
        .await;
    source.process.exec(sql).await;
    hold.release();
    group
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_created_during_the_cutover_rolls_it_back() {
    let (source, target, job) = servers().await;
    let group = interrupt_cutover(&source, &job, &["CREATE DATABASE app_late"]).await;
    group
        .until("the rollback", |status| {
            status["cutover"]["step"] == "undone"
        })
        .await;
    group.until_in_sync().await;
    group.switch("cutover").await;
    assert_eq!(dump(&target).await, dump(&source).await);
    group.complete().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_reopens_the_others_after_the_first_database_is_dropped() {
    let (source, _target, job) = servers().await;
    source.process.exec(&["CREATE DATABASE a"]).await;
    let _group = interrupt_cutover(&source, &job, &["DROP DATABASE a"]).await;
    until("writes on the source", short_wait(), || async {
        let mut session = HeldSession::connect(&source.database("app")).await;
        session.run("INSERT INTO items VALUES ()").await.ok()
    })
    .await;
}
