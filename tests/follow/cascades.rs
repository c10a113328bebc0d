//! Foreign key cascades during CDC. MariaDB, and MySQL before 9.6, do not write cascaded changes to
//! the binlog, so the job emulates them on the target. The result is compared with the source.

use mysql_async::prelude::Queryable;

use crate::harness::hold::Hold;
use crate::harness::lab::{Database, Kind, Lab, mysql};
use crate::harness::oracle::values;
use crate::harness::process::{Finished, Sterna, soon};

/// A schema with cascade chains, a tree, two paths to one table, keys that include the parent's
/// key, a text key, a table without a key, and an ON UPDATE timestamp.
const FORUM: &[&str] = &[
    "CREATE TABLE member (id int PRIMARY KEY, name varchar(20) NOT NULL UNIQUE)",
    "CREATE TABLE post (id int PRIMARY KEY, author int NOT NULL, editor int, body text, changed timestamp NOT NULL \
     DEFAULT '2020-02-02 02:02:02' ON UPDATE current_timestamp, FOREIGN KEY (author) REFERENCES member (id) ON DELETE \
     CASCADE ON UPDATE CASCADE, FOREIGN KEY (editor) REFERENCES member (id) ON DELETE SET NULL ON UPDATE SET NULL)",
    "CREATE TABLE remark (id int PRIMARY KEY, post int, answers int, FOREIGN KEY (post) REFERENCES post (id) ON DELETE \
     CASCADE ON UPDATE CASCADE, FOREIGN KEY (answers) REFERENCES remark (id) ON DELETE CASCADE)",
    "CREATE TABLE tag (post int, word varchar(9), PRIMARY KEY (post, word), FOREIGN KEY (post) REFERENCES post (id) ON \
     DELETE CASCADE ON UPDATE CASCADE)",
    "CREATE TABLE vote (post int, word varchar(9), n int, PRIMARY KEY (post, word, n), FOREIGN KEY (post, word) \
     REFERENCES tag (post, word) ON DELETE CASCADE ON UPDATE CASCADE)",
    "CREATE TABLE visit (name varchar(20), n int, FOREIGN KEY (name) REFERENCES member (name) ON DELETE SET NULL ON \
     UPDATE CASCADE)",
    "INSERT INTO member SELECT seq, concat('m', seq) FROM seq_1_to_20",
    "INSERT INTO post (id, author, editor, body) SELECT seq, 1 + seq % 20, 1 + seq % 7, concat('é\\t', seq) FROM \
     seq_1_to_200",
    "INSERT INTO remark SELECT seq, if(seq <= 200, seq, NULL), if(seq > 200, seq - 200, NULL) FROM seq_1_to_800",
    "INSERT INTO tag SELECT id, word FROM post, (SELECT 'a' AS word UNION SELECT 'b') words",
    "INSERT INTO vote SELECT post, word, seq FROM tag, seq_1_to_2",
    "INSERT INTO visit SELECT name, seq % 2 FROM member, seq_1_to_40",
    // An orphan row that exists in the source and must be preserved.
    "SET foreign_key_checks = 0",
    "INSERT INTO tag VALUES (999, 'orphan')",
];

const CHANGES: &[&str] = &[
    "DELETE FROM member WHERE id IN (2, 3)",
    "DELETE FROM visit WHERE name IS NULL AND n = 0",
    "DELETE FROM remark WHERE id BETWEEN 210 AND 215",
    "UPDATE member SET id = 50, name = 'other' WHERE id = 4",
    "UPDATE member SET name = 'M5' WHERE id = 5",
    "UPDATE post SET id = 1000 + id WHERE id BETWEEN 30 AND 35",
    "REPLACE INTO member VALUES (6, 'm6')",
    "INSERT INTO post (id, author) VALUES (5, 6)",
    "SET foreign_key_checks = 0",
    "DELETE FROM member WHERE id = 17",
];

struct Forum {
    lab: Lab,
    source: Database,
    target: Database,
}

impl Forum {
    async fn new(to: Kind) -> Forum {
        let lab = Lab::new(&[Kind::Mariadb, to]).await.expect("never off");
        let source = lab.database(Kind::Mariadb, "forum").await;
        let target = lab.database(to, "forum_copy").await;
        source.exec(FORUM).await;
        Forum {
            lab,
            source,
            target,
        }
    }

    async fn follow_a_while(&self) {
        let (source, target) = (&self.source, &self.target);
        self.lab.follow_a_while(source, target, &[]).await;
    }

    fn complete(&self, args: &[&str]) -> Sterna {
        let job = self.lab.follow(&self.source, &self.target, args);
        job.args(&["--complete"])
    }

    /// Pauses the job at a fault point, runs `statements` on the source, and lets the job finish.
    async fn meanwhile(&self, job: Sterna, point: &str, statements: &[&str]) -> Finished {
        let (job, hold) = (job.env("STERNA_LOG", "warn"), Hold::new());
        let mut job = job.env("STERNA_FAULT", &hold.at_each(point)).spawn();
        job.says("fault point stalls", soon()).await;
        self.source.exec(statements).await;
        hold.let_go();
        job.finish(soon()).await
    }

    async fn assert_same(&self, ended: &Finished) {
        ended.expect_ok();
        values::assert_same(&self.source, &self.target, &[]).await;
    }
}

/// Returns `count` pseudo-random statements over a small key range, so that keys are reused.
fn at_random(count: u64) -> Vec<String> {
    let statement = |step: u64| {
        let drawn = step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24;
        let (member, post, other) = (drawn / 11 % 24, drawn / 307 % 40, drawn / 13_001 % 40);
        match drawn % 11 {
            0 => format!("DELETE FROM member WHERE id = {member}"),
            1 | 2 => format!("INSERT IGNORE INTO member VALUES ({member}, 'm{other}')"),
            3 => format!(
                "UPDATE IGNORE member SET id = {other}, name = 'm{post}' WHERE id = {member}"
            ),
            4 | 5 => format!(
                "INSERT IGNORE INTO post (id, author, editor) VALUES ({post}, {member}, {other})"
            ),
            6 => format!("UPDATE IGNORE post SET id = {other} WHERE id = {post}"),
            7 => format!("DELETE FROM post WHERE id = {post}"),
            8 => format!("INSERT IGNORE INTO tag SELECT id, 'a' FROM post WHERE id < {post}"),
            9 => {
                format!("INSERT IGNORE INTO vote SELECT post, word, 1 FROM tag WHERE post < {post}")
            }
            _ => format!("INSERT INTO visit SELECT name, 3 FROM member WHERE id = {member}"),
        }
    };
    (1..=count).map(statement).collect()
}

async fn while_followed(to: Kind) {
    let forum = Forum::new(to).await;
    forum.follow_a_while().await;
    let many = "INSERT INTO remark SELECT 1000 + seq, 1, NULL FROM seq_1_to_10100";
    forum.source.exec(&[many]).await;
    forum.source.exec(CHANGES).await;
    let mut session = mysql(&forum.source.url).await;
    for statement in at_random(400) {
        // The server rejects some statements because of the keys.
        let _ = session.query_drop(statement).await;
    }
    forum.assert_same(&forum.complete(&[]).run().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn to_mariadb() {
    while_followed(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn to_postgres() {
    while_followed(Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn to_sqlite() {
    while_followed(Kind::Sqlite).await;
}

/// Some tables are read before the changes and some after them.
#[tokio::test(flavor = "multi_thread")]
async fn while_tables_are_copied() {
    for to in [Kind::Mariadb, Kind::Postgres, Kind::Sqlite] {
        let forum = Forum::new(to).await;
        let job = forum
            .lab
            .clone(&forum.source, &forum.target, &["--slots", "3"]);
        let ended = forum.meanwhile(job, "worker-before-prepare", CHANGES).await;
        forum.assert_same(&ended).await;
    }
}

/// The child rows are copied in their final state, and the replay encounters each of their key
/// values twice.
#[tokio::test(flavor = "multi_thread")]
async fn parents_that_exchange_their_keys_before_the_children_are_read() {
    for to in [Kind::Mariadb, Kind::Postgres] {
        let forum = Forum::new(to).await;
        let job = forum
            .lab
            .clone(&forum.source, &forum.target, &["-t", "{member,post,visit}"]);
        let exchange = [
            "UPDATE member SET id = -1, name = 'none' WHERE id = 9",
            "UPDATE member SET id = 9, name = 'm9' WHERE id = 12",
            "UPDATE member SET id = 12, name = 'm12' WHERE id = -1",
            "DELETE FROM member WHERE id = 14",
            "UPDATE member SET id = 14 WHERE id = 15",
        ];
        let ended = forum.meanwhile(job, "worker-before-begin", &exchange).await;
        ended.expect_ok();
        values::assert_same(&forum.source, &forum.target, &["remark", "tag", "vote"]).await;
    }
}

/// Partitions are read one at a time, while key changes move rows between them, including into
/// partitions already read.
#[tokio::test(flavor = "multi_thread")]
async fn children_that_get_other_keys_between_two_partitions() {
    let forum = Forum::new(Kind::Sqlite).await;
    let more = [
        "INSERT INTO tag SELECT id, concat('w', seq) FROM post, seq_1_to_50",
        "ANALYZE TABLE tag",
    ];
    forum.source.exec(&more).await;
    let args = [
        "-t",
        "{post,tag}",
        "--partition-size",
        "64KiB",
        "--slots",
        "1",
        "--workers",
        "1",
    ];
    let job = forum.lab.clone(&forum.source, &forum.target, &args);
    let moves = [
        "UPDATE post SET id = 1000 + id WHERE id % 10 = 0",
        "UPDATE post SET id = -id WHERE id % 10 = 1",
    ];
    forum
        .meanwhile(job, "worker-before-prepare", &moves)
        .await
        .expect_ok();
    let left_out = ["member", "remark", "vote", "visit"];
    values::assert_same(&forum.source, &forum.target, &left_out).await;
}

/// During the reload, the staging table misses its parent's cascades, and its children miss the
/// table's own.
#[tokio::test(flavor = "multi_thread")]
async fn while_a_table_in_the_middle_is_copied_again() {
    for to in [Kind::Mariadb, Kind::Postgres] {
        let forum = Forum::new(to).await;
        forum.follow_a_while().await;
        forum.source.exec(&["ALTER TABLE post DROP body"]).await;
        let job = forum.complete(&["--drift", "apply"]);
        let deletes = ["DELETE FROM member WHERE id IN (2, 13)"];
        let ended = forum
            .meanwhile(job, "worker-before-prepare", &deletes)
            .await;
        forum.assert_same(&ended).await;
    }
}

/// After a parent is reloaded, a key change cannot be distinguished from a delete, nor a replaced
/// row from an unchanged one.
#[tokio::test(flavor = "multi_thread")]
async fn children_are_copied_again_if_they_missed_what_their_parent_did() {
    for drift in ["apply", "stop"] {
        let forum = Forum::new(Kind::Postgres).await;
        forum.follow_a_while().await;
        let unseen = [
            "ALTER TABLE member ADD seen date DEFAULT '2020-02-02'",
            "UPDATE member SET id = 50, name = 'other' WHERE id = 4",
            "REPLACE INTO member (id, name) VALUES (6, 'm6')",
        ];
        forum.source.exec(&unseen).await;
        if drift == "stop" {
            forum.complete(&[]).run().await;
            let told = forum.complete(&["--reload", "member"]).run().await;
            let why = "while member was copied again, to post, remark, tag, visit, vote";
            assert!(told.stderr.contains(why), "{told}");
        }
        let ended = forum.complete(&["--drift", "apply"]).run().await;
        forum.assert_same(&ended).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn children_that_go_beyond_the_position_are_no_difference_and_not_verified() {
    let forum = Forum::new(Kind::Postgres).await;
    forum.follow_a_while().await;
    forum.source.exec(&["DELETE FROM visit LIMIT 1"]).await;
    // At the fault point, one table has been read and five have not.
    let job = forum.complete(&["-o", "json", "--slots", "1", "--workers", "1"]);
    let delete = ["DELETE FROM member WHERE id = 13"];
    let ended = forum.meanwhile(job, "verify-midway", &delete).await;
    ended.expect_ok();
    let report = ended.json();
    let tables = report["tables"].as_array().expect("tables").iter();
    let open = tables.filter(|table| table["written_since"] == true && table["verified"] == false);
    assert_eq!(open.count(), 5, "{report:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_of_one_moment_unless_a_key_acts_meanwhile() {
    let forum = Forum::new(Kind::Mariadb).await;
    let (dir, source) = (&forum.lab.dir, &forum.source.url);
    let archive = format!("file://{}", dir.file("archive"));
    let run = |words: &[&str], state: &str| {
        Sterna::new(dir.path(), words).args(&["--state-dir", &dir.file(state)])
    };
    // Force replay, because by default such a backup reads a snapshot.
    let replay = ["--set", "follow.mode=\"point-in-time\""];
    let backup = |state| run(&["backup", "create", source, &archive], state).args(&replay);
    let harmless = [
        "UPDATE post SET body = 'new'",
        "DELETE FROM vote WHERE post = 3",
    ];
    let made = forum.meanwhile(backup("a"), "worker-before-prepare", &harmless);
    made.await.expect_ok();
    let restored = run(&["restore", &archive, &forum.target.url], "b")
        .run()
        .await;
    forum.assert_same(&restored).await;
    let failed = forum
        .meanwhile(backup("c"), "worker-before-prepare", &CHANGES[..1])
        .await;
    assert_eq!(failed.code, 1, "{failed}");
    assert!(
        failed.stderr.contains("a row of member was deleted"),
        "{failed}"
    );
    backup("c").args(&["--cancel"]).run().await;
    backup("c").ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_done_at_the_target_is_refused_first() {
    let forum = Forum::new(Kind::Sqlite).await;
    let filter = "table=[{ name = \"member\", filter = \"id > 3\" }]";
    for (args, why) in [
        (["--set", filter], "rules leave out rows"),
        (["--target-mode", "append"], "rows of others"),
    ] {
        let refused = forum.lab.clone(&forum.source, &forum.target, &args);
        let refused = refused.args(&["--follow"]).run().await;
        for word in ["ST2012", why, "-x post"] {
            assert!(refused.stderr.contains(word), "{word}: {refused}");
        }
    }
    let plan = ["plan", &forum.source.url, &forum.target.url, "-x", "tag"];
    let planned = Sterna::new(forum.lab.dir.path(), &plan).ok().await;
    assert!(
        planned
            .stdout
            .contains("what ON DELETE CASCADE does to vote"),
        "{planned}"
    );
}
