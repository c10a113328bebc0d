//! Preflight checks run before a job creates anything. After the suggested statement is run, the
//! same command succeeds.

use mysql_async::prelude::Queryable;
use test_support::data::dataset;
use test_support::processes::sterna_command::{Sterna, TestDir, clone};
use test_support::servers::mariadb;

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_refused_by_a_check_and_runs_after_its_fix() {
    let server = mariadb::acquire().await;
    let source = dataset::narrow_table(&server, "big", 100).await;
    let root = server.create("copy").await;
    server
        .exec(
            "copy",
            &["CREATE USER half", "GRANT SELECT, INSERT ON copy.* TO half"],
        )
        .await;
    let target = root.replace("//root@", "//half@");
    let dir = TestDir::new();
    let checked = Sterna::new(dir.path(), &["check", &source, &target, "-o", "json"])
        .run()
        .await;
    assert_eq!(checked.code, 8, "{checked}");
    let refused = clone(&dir, &source, &target).run().await;
    assert_eq!(refused.code, 4, "{refused}");
    assert!(
        refused
            .stderr
            .contains("privileges (target): the user lacks these privileges: CREATE, DROP"),
        "{refused}"
    );
    let report = checked.json();
    let checks = report["checks"].as_array().expect("a list");
    let failed = checks.iter().find(|check| check["verdict"] == "failed");
    let failed = failed.expect("one failed");
    assert_eq!(failed["name"], "privileges");
    let fix = failed["fixes"][0].as_str().expect("a statement");
    assert!(refused.stderr.contains(fix), "{fix}: {refused}");
    server.exec("copy", &[fix]).await;
    clone(&dir, &source, &target).run().await.expect_ok();
    server.exec("copy", &["DROP USER half"]).await;
}

/// Managed servers enable the binlog and do not grant SUPER.
#[tokio::test(flavor = "multi_thread")]
async fn objects_of_other_definers_are_created_without_super() {
    let server = mariadb::acquire().await;
    let (source, root) = (server.create("shop").await, server.create("copy").await);
    let master = "GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, ALTER, INDEX, REFERENCES, CREATE ROUTINE, \
                  TRIGGER ON *.* TO master";
    server
        .exec(
            "shop",
            &[
                "SET GLOBAL log_bin_trust_function_creators = 0",
                "CREATE USER app, master",
                master,
                "CREATE TABLE orders (id INT PRIMARY KEY)",
                "INSERT INTO orders VALUES (1), (2)",
                "CREATE DEFINER = app VIEW late AS SELECT id FROM orders WHERE id > 1",
                "CREATE DEFINER = app FUNCTION twice (n INT) RETURNS INT DETERMINISTIC RETURN 2 * n",
            ],
        )
        .await;
    let target = root.replace("//root@", "//master@");
    let dir = TestDir::new();
    for (exit, expected) in [
        (4, "the user lacks these privileges: CREATE VIEW"),
        (8, "the server will refuse to create function twice"),
    ] {
        let refused = clone(&dir, &source, &target).run().await;
        assert_eq!(refused.code, exit, "{refused}");
        assert!(refused.stderr.contains(expected), "{refused}");
        let checked = ["check", &source, &target, "--include-check", "objects"];
        let checked = Sterna::new(dir.path(), &checked).args(&["-o", "json"]);
        let checked = checked.run().await.json();
        let fix = checked["checks"][0]["fixes"][0].as_str();
        server.exec("copy", &[fix.expect("a statement")]).await;
    }
    let checked = ["check", &source, &target, "--include-check", "definers"];
    let checked = Sterna::new(dir.path(), &checked).args(&["-o", "json"]);
    let checked = checked.run().await;
    assert_eq!(
        checked.json()["checks"][0]["verdict"],
        "warning",
        "{checked}"
    );
    clone(&dir, &source, &target).run().await.expect_ok();
    let mut conn = server.connect("copy").await;
    let four: Option<u32> = conn
        .query_first("SELECT twice(id) FROM late")
        .await
        .expect("the view and the function exist");
    assert_eq!(four, Some(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn check_warns_if_omissions_cannot_be_checked() {
    let server = mariadb::acquire().await;
    let source = dataset::narrow_table(&server, "big", 1).await;
    let target = server.create("copy").await;
    let dir = TestDir::new();
    let check = ["check", &source, &target, "--include-check", "omissions"];
    let check = Sterna::new(dir.path(), &check).args(&["-t", "absent", "-o", "json"]);
    let checked = check.run().await;
    assert_eq!(checked.code, 0, "{checked}");
    let report = checked.json();
    assert_eq!(report["checks"][0]["verdict"], "warning", "{checked}");
    assert!(
        report["checks"][0].to_string().contains("absent"),
        "{checked}"
    );
}
