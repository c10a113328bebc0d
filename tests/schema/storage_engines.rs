//! MyISAM and Aria tables, which are loaded as InnoDB and can get their storage engine back.

use test_support::oracle::active_record;
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

use crate::faults::fixture::server_control::query_strings;

const ENGINES: &str = "SELECT concat(table_name, ' ', engine) FROM information_schema.tables WHERE \
    table_schema = DATABASE() ORDER BY 1";

async fn create_source() -> (TestEnv, Database) {
    let lab = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = lab.database(Kind::Mariadb, "engines").await;
    let columns =
        Vec::from_iter((0..45).map(|n| format!("c{n} varchar(255) DEFAULT 'a'"))).join(", ");
    source.exec(&[
        format!("CREATE TABLE wide (id int PRIMARY KEY, {columns}, KEY (c1)) ENGINE = MyISAM CHARSET latin1"),
        format!("INSERT INTO wide VALUES (1{})", ", repeat('x', 255)".repeat(45)),
    ]).await;
    source.exec(&[
        "CREATE TABLE grouped (g int, id int AUTO_INCREMENT, PRIMARY KEY (g, id)) ENGINE = MyISAM CHECKSUM = 1",
        "INSERT INTO grouped (g) VALUES (1), (1), (2)",
        "CREATE TABLE log (id int PRIMARY KEY, line text) ENGINE = Aria PAGE_CHECKSUM = 1 TRANSACTIONAL = 1",
        "INSERT INTO log VALUES (1, 'a')",
    ]).await;
    (lab, source)
}

async fn assert_same(source: &Database, target: &Database) {
    for sql in [
        "SELECT concat(table_name, engine, row_format, create_options) FROM information_schema.tables \
         WHERE table_schema = DATABASE() ORDER BY 1",
        "SELECT concat_ws(' ', table_name, column_name, column_type, column_default, column_key) FROM \
         information_schema.columns WHERE table_schema = DATABASE() ORDER BY 1",
        "SELECT concat(id, line) FROM log UNION ALL SELECT concat(g, id) FROM grouped UNION ALL SELECT \
         c44 FROM wide ORDER BY 1",
    ] {
        assert_eq!(
            query_strings(source, sql).await,
            query_strings(target, sql).await
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_table_that_innodb_cannot_hold_keeps_its_engine_by_default() {
    let (lab, source) = create_source().await;
    let target = lab.database(Kind::Mariadb, "converted").await;
    source
        .exec(&[
            "CREATE TABLE part (id int) ENGINE = MyISAM",
            "CREATE TABLE parts (id int) ENGINE = MERGE UNION = (part)",
        ])
        .await;
    let refused = lab.clone(&source, &target, &[]).run().await;
    for word in ["ST2011", "changed-results:grouped", "changed-results:parts"] {
        assert!(refused.stderr.contains(word), "{refused}");
    }
    source.exec(&["DROP TABLE parts, part"]).await;
    let options = ["-o", "json", "--accept=changed-results:grouped"];
    let report = lab.copy(&source, &target, &options).await;
    assert!(report.stdout.contains("\"storage engine of\""), "{report}");
    assert_eq!(
        query_strings(&target, ENGINES).await,
        ["grouped InnoDB", "log InnoDB", "wide MyISAM"]
    );

    target.exec(&["UPDATE wide SET c3 = 'damaged'"]).await;
    let plan = lab.dir.file("repair.json");
    let sterna = |args: &[&str]| Sterna::new(lab.dir.path(), args);
    let verify = ["verify", &source.url, &target.url, "--plan", &plan];
    assert_eq!(sterna(&verify).run().await.code, 10);
    sterna(&["repair", "--plan", &plan]).ok().await;
    assert_eq!(
        query_strings(&target, "SELECT c3 FROM wide").await,
        ["x".repeat(255)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn engines_are_kept_by_cdc_and_by_a_restore() {
    let (lab, source) = create_source().await;
    let sterna = |args: &[&str]| Sterna::new(lab.dir.path(), args);
    let mut target = lab.database(Kind::Mariadb, "kept").await;
    let plain_url = target.url.clone();
    target.url.push_str("?storage-engine=keep");
    lab.follow_until_synced(&source, &target, &[]).await;
    source
        .exec(&["UPDATE log SET line = 'b'", "UPDATE wide SET c44 = 'b'"])
        .await;
    lab.follow(&source, &target, &["--complete"]).ok().await;
    target.url = plain_url;
    active_record::remove(&target).await;
    for side in [&source, &target] {
        side.exec(&["INSERT INTO grouped (g) VALUES (3)"]).await;
    }
    assert_same(&source, &target).await;

    let archive = format!("file://{}", lab.dir.file("archive"));
    sterna(&["backup", "create", &source.url, &archive])
        .ok()
        .await;
    let restored = lab.database(Kind::Mariadb, "restored").await;
    let url = format!("{}?storage-engine=keep", restored.url);
    sterna(&["restore", &archive, &url]).ok().await;
    assert_same(&source, &restored).await;
}
