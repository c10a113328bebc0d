//! A plain copy, whose source is changed at one moment of the job in a way that replaying its log can't follow.

use crate::harness::hold::Hold;
use crate::harness::lab::{Database, Kind, Lab};
use crate::harness::oracle::values;
use crate::harness::process::{Finished, Sterna, soon};

struct Copy {
    lab: Lab,
    source: Database,
    target: Database,
}

impl Copy {
    async fn new(kind: Kind, before: &[&str]) -> Copy {
        let lab = Lab::new(&[kind]).await.expect("never off");
        let source = lab.database(kind, "meanwhile").await;
        let target = lab.database(kind, "meanwhile_copy").await;
        source.exec(before).await;
        Copy {
            lab,
            source,
            target,
        }
    }

    fn job(&self, args: &[&str]) -> Sterna {
        let ends = ["clone", &self.source.url, &self.target.url];
        let job = Sterna::new(self.lab.dir.path(), &ends);
        job.args(&["--state-dir", &self.lab.dir.file("state")])
            .args(args)
    }

    /// The job stands at the fault point while the source runs the statements.
    async fn run(&self, point: &str, statements: &[&str]) -> Finished {
        let hold = Hold::new();
        let job = self.job(&[]).env("STERNA_LOG", "warn");
        let mut job = job.env("STERNA_FAULT", &hold.at(point)).spawn();
        job.says("fault point stalls", soon()).await;
        self.source.exec(statements).await;
        hold.let_go();
        job.finish(soon()).await
    }

    /// It has stopped for table `t`, and ends equal by what it says.
    async fn goes_on(&self, stopped: &Finished) {
        assert!(stopped.stderr.contains("--reload 't'"), "{stopped}");
        self.job(&["--reload", "t"]).ok().await;
        values::assert_same(&self.source, &self.target, &[]).await;
    }
}

/// Its types are called as they were.
#[tokio::test(flavor = "multi_thread")]
async fn a_table_gets_another_character_set() {
    let before = [
        "CREATE TABLE t (id int PRIMARY KEY, v varchar(3) CHARACTER SET latin1)",
        "INSERT INTO t VALUES (1, 'äöü')",
    ];
    let copy = Copy::new(Kind::Mariadb, &before).await;
    let convert = ["ALTER TABLE t CONVERT TO CHARACTER SET utf8mb4"];
    let stopped = copy.run("worker-before-begin", &convert).await;
    copy.goes_on(&stopped).await;
}

/// Only the last proof finds it, when the job has made its triggers.
#[tokio::test(flavor = "multi_thread")]
async fn the_job_s_own_triggers_are_not_in_its_way() {
    let before = [
        "CREATE TABLE t (id int PRIMARY KEY)",
        "CREATE TABLE other (id int PRIMARY KEY, n int)",
        "CREATE TRIGGER counts BEFORE INSERT ON other FOR EACH ROW SET NEW.n = NEW.n + 1",
    ];
    let copy = Copy::new(Kind::Mariadb, &before).await;
    let wider = ["SET sql_log_bin = 0", "ALTER TABLE t ADD v int"];
    let stopped = copy.run("worker-before-begin", &wider).await;
    let is_made =
        "SELECT count(*) = 1 FROM information_schema.triggers WHERE trigger_schema = DATABASE()";
    assert_eq!(copy.target.says(is_made).await, Ok(true), "{stopped}");
    copy.source.exec(&["INSERT INTO other VALUES (1, 1)"]).await;
    copy.goes_on(&stopped).await;
    assert_eq!(copy.target.says(is_made).await, Ok(true));
}

/// After the plan, and before the source is asked to keep its changes.
#[tokio::test(flavor = "multi_thread")]
async fn a_table_is_dropped_before_its_changes_are_kept() {
    let before = [
        "CREATE TABLE t (id int PRIMARY KEY)",
        "CREATE TABLE other (id int PRIMARY KEY)",
        "INSERT INTO other VALUES (1)",
    ];
    let copy = Copy::new(Kind::Postgres, &before).await;
    // It lets readers through, and no publication.
    let mut holder = copy.source.pg().await;
    let lock = sqlx::raw_sql("BEGIN; LOCK t IN SHARE UPDATE EXCLUSIVE MODE");
    lock.execute(&mut holder).await.expect("locked");
    let mut job = copy.job(&["--progress", "plain"]).spawn();
    job.says("Creating", soon()).await;
    let drop = sqlx::raw_sql("DROP TABLE t; COMMIT");
    drop.execute(&mut holder).await.expect("dropped");
    let stopped = job.finish(soon()).await;
    for words in ["table t was dropped", "--target-mode recreate"] {
        assert!(stopped.stderr.contains(words), "{stopped}");
    }
    copy.job(&["--target-mode", "recreate"]).ok().await;
    let copied = "SELECT count(*) = 1 FROM other";
    assert_eq!(copy.target.says(copied).await, Ok(true));
}

/// The target gets its unique keys last, and has both rows by then.
#[tokio::test(flavor = "multi_thread")]
async fn a_unique_value_is_given_up_past_the_log() {
    let before = [
        "CREATE TABLE t (id int PRIMARY KEY, u int UNIQUE)",
        "INSERT INTO t VALUES (1, 1)",
    ];
    let copy = Copy::new(Kind::Mariadb, &before).await;
    let moves = [
        "SET sql_log_bin = 0",
        "DELETE FROM t",
        "SET sql_log_bin = 1",
        "INSERT INTO t VALUES (2, 1)",
    ];
    let stopped = copy.run("worker-after-prepare", &moves).await;
    copy.goes_on(&stopped).await;
}
