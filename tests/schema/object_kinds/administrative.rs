//! Large objects, foreign data, publications, event triggers and the other objects that `pg_dump`
//! carries reach the target, or are listed if its account may not create them.

use std::collections::BTreeSet;

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::servers::postgres::PgServer;
use test_support::test_env::{Kind, TestEnv};

use crate::schema::inventory::omitted;

const SCRIPT: &str = include_str!("administrative.sql");

fn start() -> (PgServer, TestDir) {
    let server = PgServer::start(&[]);
    server.create("src");
    server.create("tgt");
    server.sql("src", &format!("CREATE ROLE clerk LOGIN;\n{SCRIPT}"));
    (server, TestDir::new())
}

fn sterna(dir: &TestDir, args: &[&str]) -> Sterna {
    Sterna::new(dir.path(), args).superuser("only a superuser can read and create these objects")
}

/// Returns the lines that only one of the two dumps has.
fn dump_differences(server: &PgServer) -> Vec<String> {
    let [source, target] = ["src", "tgt"].map(|database| {
        let dump = server.dump(database, &[]);
        let lines = dump.lines().filter(|line| !line.starts_with('\\'));
        BTreeSet::from_iter(lines.map(str::to_owned))
    });
    source.symmetric_difference(&target).cloned().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_has_the_same_dump_and_keeps_other_large_objects() {
    let (server, dir) = start();
    let (source, target) = (server.url("src"), server.url("tgt"));
    server.sql("tgt", "SELECT lo_from_bytea(9999, 'own'), lo_create(5)");
    let refused = sterna(&dir, &["check", &source, &target]).run().await;
    assert!(
        refused.code != 0 && refused.stdout.contains("OIDs: 9999"),
        "{refused}"
    );
    server.sql("tgt", "SELECT lo_unlink(9999)");
    let plan = sterna(&dir, &["plan", &source, &target, "-o", "json"])
        .ok()
        .await;
    assert!(!plan.stdout.contains("s3cret"), "{plan}");
    sterna(
        &dir,
        &["clone", &source, &target, "--grants", "--no-governor"],
    )
    .ok()
    .await;
    assert_eq!(server.sql("tgt", "SELECT lo_unlink(5)"), "1");
    assert_eq!(dump_differences(&server), [""; 0]);
    server.sql("src", "ALTER FOREIGN TABLE other.remote ADD b int");
    for mode in ["recreate", "truncate"] {
        let refresh = sterna(&dir, &["clone", &source, &target, "--target-mode", mode]);
        refresh
            .args(&["--grants", "--no-governor", "--yes"])
            .ok()
            .await;
        assert_eq!(dump_differences(&server), [""; 0], "{mode}");
    }
    let partial = sterna(&dir, &["check", &source, &target, "-t", "item"])
        .run()
        .await;
    assert!(
        partial.stdout.contains("omitted-rows:contents"),
        "{partial}"
    );
    let recopy = sterna(
        &dir,
        &[
            "clone",
            &source,
            &target,
            "-t",
            "item",
            "--yes",
            "--large-objects",
        ],
    );
    recopy
        .args(&["--target-mode", "recreate", "--no-governor"])
        .ok()
        .await;
    assert_eq!(dump_differences(&server), [""; 0]);
    server.sql("tgt", "SELECT lo_put(20600, 0, 'x')");
    let compared = sterna(&dir, &["verify", &source, &target]).run().await;
    assert!(
        compared.code != 0 && compared.stdout.contains("20600"),
        "{compared}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_account_may_not_create_is_listed() {
    let (server, dir) = start();
    server.sql("tgt", "ALTER DATABASE tgt OWNER TO clerk");
    let (source, target) = (
        server.url("src"),
        server.url("tgt").replace("postgres@", "clerk@"),
    );
    let plan = sterna(&dir, &["plan", &source, &target, "-o", "json"])
        .ok()
        .await;
    let predicted = omitted(&plan.json());
    for item in [
        "event trigger log_ddl missing_privilege behavior",
        "publication everything missing_privilege behavior",
        "tablespace fast of item rejected performance",
        "view near missing_dependency behavior",
    ] {
        assert!(
            predicted.iter().any(|other| other == item),
            "{predicted:#?}"
        );
    }
    let copied = sterna(
        &dir,
        &["clone", &source, &target, "--no-governor", "-o", "json"],
    )
    .ok()
    .await;
    assert_eq!(omitted(&copied.json()), predicted);
    sterna(&dir, &["verify", &source, &target]).ok().await;
    assert_eq!(
        server.sql("tgt", "SELECT count(*) FROM pg_publication_rel"),
        "2"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_chain_restores_everything_but_passwords() {
    let (server, dir) = start();
    let (source, target) = (server.url("src"), server.url("tgt"));
    // CDC does not cover a foreign partition.
    server.sql("src", "DROP TABLE reading");
    let archive = format!("file://{}", dir.file("archive"));
    let create = || {
        sterna(
            &dir,
            &["backup", "create", &source, &archive, "--no-governor"],
        )
    };
    create().args(&["--keep-log"]).ok().await;
    server.sql(
        "src",
        "SELECT lo_unlink(20001), lo_put(20002, 9, 'more'), lo_from_bytea(7, 'new');
         ALTER LARGE OBJECT 20003 OWNER TO clerk",
    );
    create().args(&["--since", "latest"]).ok().await;
    sterna(
        &dir,
        &["restore", &archive, &target, "--grants", "--no-governor"],
    )
    .ok()
    .await;
    let mut differences = dump_differences(&server);
    // Each incremental backup uses the chain's publication.
    differences.retain(|line| !line.contains("sterna_"));
    assert_eq!(
        differences,
        [
            "    api_key '********'",
            "    api_key 's3cret'",
            "    password '********',",
            "    password 'it''s s3cret',"
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_on_a_database_that_the_target_lacks_fails_the_check() {
    let env = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let other = env.database(Kind::Mariadb, "other").await;
    let source = env.database(Kind::Mariadb, "src").await;
    let target = env.database(Kind::Mariadb, "tgt").await;
    let table = "CREATE TABLE t (id INT PRIMARY KEY)";
    other.exec(&[table]).await;
    let view = format!("CREATE VIEW v AS SELECT id FROM {}.t", other.name);
    source.exec(&[table, view.as_str()]).await;
    let archive = format!("file://{}", env.dir.file("archive"));
    sterna(&env.dir, &["backup", "create", &source.url, &archive])
        .ok()
        .await;
    other.exec(&["DROP TABLE t"]).await;
    let check = || sterna(&env.dir, &["check", &archive, &target.url]);
    let refused = check().run().await;
    assert!(
        refused.code != 0 && refused.stdout.contains("-x 'view v'"),
        "{refused}"
    );
    check().args(&["-x", "view v"]).ok().await;
}
