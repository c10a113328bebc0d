//! Views, triggers and routines between MySQL and MariaDB.

use test_support::test_env::{Kind, TestEnv};

use super::{assert_states, copy, count};

#[tokio::test(flavor = "multi_thread")]
async fn accepted_objects_are_carried_and_the_others_reported() {
    let Some(env) = TestEnv::new(&[Kind::Mariadb, Kind::Mysql9]).await else {
        return;
    };
    for (from, to, collation, own_syntax) in [
        (
            Kind::Mariadb,
            Kind::Mysql9,
            "utf8mb4_uca1400_ai_ci",
            "DELETE FROM log RETURNING n",
        ),
        (
            Kind::Mysql9,
            Kind::Mariadb,
            "utf8mb4_0900_ai_ci",
            "TABLE log",
        ),
    ] {
        let (source, target) = (
            env.database(from, "src").await,
            env.database(to, "tgt").await,
        );
        source.exec(&[
            &format!("SET sql_mode = DEFAULT, collation_connection = {collation}"),
            "CREATE TABLE item (id int PRIMARY KEY, n int)",
            "CREATE TABLE log (n int PRIMARY KEY)",
            &format!("CREATE FUNCTION twice(x int) RETURNS char(9) CHARSET utf8mb4 COLLATE {collation} DETERMINISTIC RETURN x * 2"),
            &format!("CREATE PROCEDURE special() {own_syntax}"),
            "CREATE TRIGGER doubled BEFORE INSERT ON item FOR EACH ROW SET NEW.n = twice(NEW.id)",
            "CREATE TRIGGER added BEFORE INSERT ON item FOR EACH ROW SET NEW.n = NEW.n + 1",
            "CREATE TRIGGER calling AFTER DELETE ON item FOR EACH ROW CALL special()",
            "CREATE VIEW inner_view AS SELECT n, twice(n) AS m FROM item",
            "CREATE VIEW above AS SELECT m FROM inner_view",
            "INSERT INTO item (id) VALUES (1)",
        ]).await;
        for mode in ["require-empty", "recreate"] {
            let options = ["--target-mode", mode, "--accept=changed-results:calling"];
            let report = copy(&env, &source, &target, &options).await;
            assert_states(
                &report,
                "twice=created doubled=created above=created special=omitted calling=omitted",
            );
            target
                .exec(&[
                    "INSERT INTO item (id) VALUES (5)",
                    "DELETE FROM item WHERE id = 1",
                ])
                .await;
            assert_eq!(count(&target, "above WHERE m = 22").await, 1);
        }
        target
            .exec(&["CREATE PROCEDURE special() INSERT INTO log VALUES (7)"])
            .await;
        let report = copy(&env, &source, &target, &["--target-mode", "recreate"]).await;
        assert_states(&report, "special=kept calling=created");
        target.exec(&["DELETE FROM item"]).await;
        assert_eq!(count(&target, "log").await, 1);
    }
}
