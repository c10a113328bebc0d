//! `--map-schema` during a backup or restore gives the same result as a direct copy with the same
//! options.

use crate::harness::dumps::assert_same;
use crate::harness::lab::{Database, Kind, Lab};
use crate::harness::process::Sterna;

const SHOP: &str = "CREATE SCHEMA s; CREATE TYPE s.mood AS ENUM ('a');
    CREATE TABLE s.ev (id serial PRIMARY KEY, m s.mood); INSERT INTO s.ev (m) VALUES ('a');
    CREATE DOMAIN whole AS s.ev;
    CREATE TABLE t (id serial PRIMARY KEY, e int REFERENCES s.ev); INSERT INTO t (e) VALUES (1);
    CREATE VIEW s.own AS SELECT * FROM s.ev; CREATE VIEW of_both AS SELECT * FROM t JOIN s.ev USING (id);
    CREATE FUNCTION f() RETURNS bigint LANGUAGE sql SET search_path = public AS 'SELECT count(*) FROM t'";
const MAP: [&str; 2] = ["--map-schema", "s=z"];

async fn backup(lab: &Lab, of: &Database, name: &str, options: &[&str]) -> Database {
    let archive = Database {
        url: format!("file://{}", lab.dir.file(name)),
        ..of.clone()
    };
    lab.clone(of, &archive, options).ok().await;
    archive
}

#[tokio::test(flavor = "multi_thread")]
async fn between_two_postgres() {
    let kind = Kind::Postgres;
    let lab = Lab::new(&[kind]).await.expect("never off");
    let (live, copy) = (
        lab.database(kind, "moved").await,
        lab.database(kind, "moved_copy").await,
    );
    live.exec(&[SHOP]).await;
    lab.copy(&live, &copy, &MAP).await;
    let plain = backup(&lab, &live, "plain", &[]).await;
    let mapped = backup(&lab, &live, "mapped", &MAP).await;
    for (archive, options) in [(&plain, &MAP[..]), (&mapped, &[])] {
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
    let beside = Database {
        url: format!("{}?schema=old", live.url),
        ..live.clone()
    };
    lab.copy(&plain, &beside, &MAP).await;
    let each_its_own = "SELECT old.f() = 1 AND f() = 2 AND (SELECT count(*) FROM z.own) = 1 AND nextval('z.ev_id_seq') \
                        = 2 AND nextval('s.ev_id_seq') = 3 AND nextval('t_id_seq') = 3";
    assert_eq!(live.says(each_its_own).await, Ok(true));

    // `sterna check` reports objects that block the restore under the mapped names.
    copy.exec(&["CREATE VIEW theirs AS SELECT * FROM z.own"])
        .await;
    for source in [&live, &plain] {
        let check = ["check", &source.url, &copy.url, "-t", "s.ev", "-t", "t"];
        let check = Sterna::new(lab.dir.path(), &check).args(&MAP);
        let found = check.args(&["--target-mode", "recreate"]).run().await;
        assert_eq!(found.code, 8, "{found}");
        assert!(found.stdout.contains("view theirs"), "{found}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_knows_what_its_database_was_called() {
    let lab = Lab::new(&[Kind::Mariadb, Kind::Postgres]).await;
    let lab = lab.expect("never off");
    let live = lab.database(Kind::Mariadb, "called").await;
    live.exec(&[
        "CREATE TABLE t (id int PRIMARY KEY)",
        "INSERT INTO t VALUES (1)",
    ])
    .await;
    let archive = backup(&lab, &live, "archive", &[]).await;
    let restored = lab.database(Kind::Postgres, "called_copy").await;
    let map = format!("{}=shop", live.name);
    lab.copy(&archive, &restored, &["--map-schema", &map]).await;
    let is_there = "SELECT count(*) = 1 FROM shop.t";
    assert_eq!(restored.says(is_there).await, Ok(true));
}
