//! `--map-schema` during a backup or restore gives the same result as a direct copy with the same
//! options.

use test_support::oracle::schema_dumps::assert_same;
use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Database, Kind, TestEnv};

const SHOP: &str = "CREATE SCHEMA s; CREATE TYPE s.mood AS ENUM ('a');
    CREATE TABLE s.ev (id serial PRIMARY KEY, m s.mood); INSERT INTO s.ev (m) VALUES ('a');
    CREATE DOMAIN whole AS s.ev;
    CREATE TABLE t (id serial PRIMARY KEY, e int REFERENCES s.ev); INSERT INTO t (e) VALUES (1);
    CREATE VIEW s.own AS SELECT * FROM s.ev; CREATE VIEW of_both AS SELECT * FROM t JOIN s.ev USING (id);
    CREATE FUNCTION f() RETURNS bigint LANGUAGE sql SET search_path = public AS 'SELECT count(*) FROM t'";
const MAP_SCHEMA_ARGS: [&str; 2] = ["--map-schema", "s=z"];

async fn create_backup(lab: &TestEnv, source: &Database, name: &str, options: &[&str]) -> Database {
    let archive = Database {
        url: format!("file://{}", lab.dir.file(name)),
        ..source.clone()
    };
    lab.clone(source, &archive, options).ok().await;
    archive
}

#[tokio::test(flavor = "multi_thread")]
async fn mapped_postgres_schemas_match_a_direct_copy() {
    let kind = Kind::Postgres;
    let lab = TestEnv::new(&[kind]).await.expect("available");
    let (live, copy) = (
        lab.database(kind, "moved").await,
        lab.database(kind, "moved_copy").await,
    );
    live.exec(&[SHOP]).await;
    lab.copy(&live, &copy, &MAP_SCHEMA_ARGS).await;
    let plain = create_backup(&lab, &live, "plain", &[]).await;
    let mapped = create_backup(&lab, &live, "mapped", &MAP_SCHEMA_ARGS).await;
    for (archive, options) in [(&plain, &MAP_SCHEMA_ARGS[..]), (&mapped, &[])] {
        let restored = lab.database(kind, "moved_back").await;
        lab.copy(archive, &restored, options).await;
        assert_same(&copy, &restored, &[]).await;
    }

    // Restore into the source database, next to the original tables, which have changed since the
    // backup.
    live.exec(&[
        "INSERT INTO s.ev DEFAULT VALUES; INSERT INTO t DEFAULT VALUES; CREATE SCHEMA old",
    ])
    .await;
    let refused = lab.clone(&plain, &live, &["--map-schema", "public=old"]);
    let refused = refused.run().await;
    assert!(refused.stderr.contains("?schema=old"), "{refused}");
    let old_schema = Database {
        url: format!("{}?schema=old", live.url),
        ..live.clone()
    };
    lab.copy(&plain, &old_schema, &MAP_SCHEMA_ARGS).await;
    let are_separate = "SELECT old.f() = 1 AND f() = 2 AND (SELECT count(*) FROM z.own) = 1 AND nextval('z.ev_id_seq') \
                        = 2 AND nextval('s.ev_id_seq') = 3 AND nextval('t_id_seq') = 3";
    assert_eq!(live.query_bool(are_separate).await, Ok(true));

    // `sterna check` reports objects that block the restore under the mapped names.
    copy.exec(&["CREATE VIEW theirs AS SELECT * FROM z.own"])
        .await;
    for source in [&live, &plain] {
        let check = ["check", &source.url, &copy.url, "-t", "s.ev", "-t", "t"];
        let check = Sterna::new(lab.dir.path(), &check).args(&MAP_SCHEMA_ARGS);
        let found = check.args(&["--target-mode", "recreate"]).run().await;
        assert_eq!(found.code, 8, "{found}");
        assert!(found.stdout.contains("view theirs"), "{found}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_next_to_the_original_keeps_its_partition_in_another_schema() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let live = lab.database(Kind::Postgres, "beside").await;
    live.exec(&[
        "CREATE TABLE e (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE SCHEMA s",
        "CREATE TABLE s.e1 PARTITION OF e FOR VALUES FROM (0) TO (10); INSERT INTO e VALUES (1)",
    ])
    .await;
    let archive = create_backup(&lab, &live, "archive", &[]).await;
    live.exec(&["INSERT INTO e VALUES (2); CREATE SCHEMA old"])
        .await;
    let old_schema = Database {
        url: format!("{}?schema=old", live.url),
        ..live.clone()
    };
    let recreate = ["--target-mode", "recreate"];
    let refused = lab.clone(&archive, &old_schema, &recreate).run().await;
    assert!(refused.stderr.contains("s.e1 (of public.e)"), "{refused}");
    let mapped = [recreate, MAP_SCHEMA_ARGS].concat();
    lab.copy(&archive, &old_schema, &mapped).await;
    let are_separate = "SELECT (SELECT count(*) FROM e) = 2 AND (SELECT count(*) FROM old.e) = 1";
    assert_eq!(live.query_bool(are_separate).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_maps_the_original_database_name() {
    let lab = TestEnv::new(&[Kind::Mariadb, Kind::Postgres]).await;
    let lab = lab.expect("available");
    let live = lab.database(Kind::Mariadb, "called").await;
    live.exec(&[
        "CREATE TABLE t (id int PRIMARY KEY)",
        "INSERT INTO t VALUES (1)",
    ])
    .await;
    let archive = create_backup(&lab, &live, "archive", &[]).await;
    let restored = lab.database(Kind::Postgres, "called_copy").await;
    let map = format!("{}=shop", live.name);
    lab.copy(&archive, &restored, &["--map-schema", &map]).await;
    let has_row = "SELECT count(*) = 1 FROM shop.t";
    assert_eq!(restored.query_bool(has_row).await, Ok(true));
}
