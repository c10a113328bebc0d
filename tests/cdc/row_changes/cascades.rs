//! Foreign key cascades during CDC. MariaDB, and MySQL before 9.6, do not write cascaded changes to
//! the binlog, so the job emulates them on the target. The result is compared with the source.

use mysql_async::prelude::Queryable;
use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{CommandOutput, Sterna, short_wait};
use test_support::test_env::{Database, Kind, TestEnv, connect_mysql};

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

struct ForumFixture {
    lab: TestEnv,
    source: Database,
    target: Database,
}

impl ForumFixture {
    async fn new(to: Kind) -> ForumFixture {
        let lab = TestEnv::new(&[Kind::Mariadb, to]).await.expect("available");
        let source = lab.database(Kind::Mariadb, "forum").await;
        let target = lab.database(to, "forum_copy").await;
        source.exec(FORUM).await;
        ForumFixture {
            lab,
            source,
            target,
        }
    }

    async fn follow_a_while(&self) {
        self.follow_with(&[]).await;
    }

    async fn follow_with(&self, args: &[&str]) {
        let (source, target) = (&self.source, &self.target);
        self.lab.follow_until_synced(source, target, args).await;
    }

    fn copy(&self, args: &[&str]) -> Sterna {
        self.lab.clone(&self.source, &self.target, args)
    }

    fn complete(&self, args: &[&str]) -> Sterna {
        let job = self.lab.follow(&self.source, &self.target, args);
        job.args(&["--complete"])
    }

    /// Pauses the job at a fault point, runs `statements` on the source, and lets the job finish.
    async fn run_with_changes(
        &self,
        job: Sterna,
        point: &str,
        statements: &[&str],
    ) -> CommandOutput {
        let (job, hold) = (job.env("STERNA_LOG", "warn"), FaultHold::new());
        let mut job = job.env("STERNA_FAULT", &hold.at_each(point)).spawn();
        job.wait_output("fault point stalls", short_wait()).await;
        self.source.exec(statements).await;
        hold.release();
        job.finish(short_wait()).await
    }

    async fn assert_same(&self, ended: &CommandOutput) {
        ended.expect_ok();
        row_diff::assert_same(&self.source, &self.target, &[]).await;
    }
}

/// Returns `count` pseudo-random statements over a small key range, so that keys are reused.
fn random_statements(count: u64) -> Vec<String> {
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

async fn check_cascades_during_cdc(to: Kind) {
    let forum = ForumFixture::new(to).await;
    forum.follow_a_while().await;
    let many = "INSERT INTO remark SELECT 1000 + seq, 1, NULL FROM seq_1_to_10100";
    forum.source.exec(&[many]).await;
    forum.source.exec(CHANGES).await;
    let mut session = connect_mysql(&forum.source.url).await;
    for statement in random_statements(400) {
        // The server rejects some statements because of the keys.
        let _ = session.query_drop(statement).await;
    }
    forum.assert_same(&forum.complete(&[]).run().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cascades_replicate_to_mariadb() {
    check_cascades_during_cdc(Kind::Mariadb).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cascades_replicate_to_postgres() {
    check_cascades_during_cdc(Kind::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cascades_replicate_to_sqlite() {
    check_cascades_during_cdc(Kind::Sqlite).await;
}

/// Some tables are read before the changes and some after them.
#[tokio::test(flavor = "multi_thread")]
async fn cascades_during_the_bulk_copy() {
    for to in [Kind::Mariadb, Kind::Postgres, Kind::Sqlite] {
        let forum = ForumFixture::new(to).await;
        let job = forum.copy(&["--slots", "3"]);
        let ended = forum
            .run_with_changes(job, "worker-before-prepare", CHANGES)
            .await;
        forum.assert_same(&ended).await;
    }
}

/// The child rows are copied in their final state, and the replay encounters each of their key
/// values twice.
#[tokio::test(flavor = "multi_thread")]
async fn parents_swap_keys_before_children_are_read() {
    for to in [Kind::Mariadb, Kind::Postgres] {
        let forum = ForumFixture::new(to).await;
        let job = forum.copy(&["-t", "{member,post,visit}"]);
        let exchange = [
            "UPDATE member SET id = -1, name = 'none' WHERE id = 9",
            "UPDATE member SET id = 9, name = 'm9' WHERE id = 12",
            "UPDATE member SET id = 12, name = 'm12' WHERE id = -1",
            "DELETE FROM member WHERE id = 14",
            "UPDATE member SET id = 14 WHERE id = 15",
        ];
        let ended = forum
            .run_with_changes(job, "worker-before-begin", &exchange)
            .await;
        ended.expect_ok();
        row_diff::assert_same(&forum.source, &forum.target, &["remark", "tag", "vote"]).await;
    }
}

/// Partitions are read one at a time, while key changes move rows between them, including into
/// partitions already read.
#[tokio::test(flavor = "multi_thread")]
async fn cascade_moves_children_between_partitions() {
    let forum = ForumFixture::new(Kind::Sqlite).await;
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
    let job = forum.copy(&args);
    let moves = [
        "UPDATE post SET id = 1000 + id WHERE id % 10 = 0",
        "UPDATE post SET id = -id WHERE id % 10 = 1",
    ];
    forum
        .run_with_changes(job, "worker-before-prepare", &moves)
        .await
        .expect_ok();
    let left_out = ["member", "remark", "vote", "visit"];
    row_diff::assert_same(&forum.source, &forum.target, &left_out).await;
}

/// During the reload, the staging table misses its parent's cascades, and its children miss the
/// table's own.
#[tokio::test(flavor = "multi_thread")]
async fn cascades_while_an_intermediate_table_is_reloaded() {
    for to in [Kind::Mariadb, Kind::Postgres] {
        let forum = ForumFixture::new(to).await;
        forum.follow_a_while().await;
        forum.source.exec(&["ALTER TABLE post DROP body"]).await;
        forum.complete(&[]).run().await;
        let job = forum.complete(&["--reload", "post"]);
        let deletes = ["DELETE FROM member WHERE id IN (2, 13)"];
        let ended = forum
            .run_with_changes(job, "worker-before-prepare", &deletes)
            .await;
        forum.assert_same(&ended).await;
    }
}

/// After a parent is reloaded, a key change cannot be distinguished from a delete, nor a replaced
/// row from an unchanged one.
#[tokio::test(flavor = "multi_thread")]
async fn children_are_synced_after_missed_cascades() {
    let forum = ForumFixture::new(Kind::Postgres).await;
    forum.follow_a_while().await;
    let unseen = [
        "ALTER TABLE member ADD seen date DEFAULT '2020-02-02'",
        "UPDATE member SET id = 50, name = 'other' WHERE id = 4",
        "REPLACE INTO member (id, name) VALUES (6, 'm6')",
    ];
    forum.source.exec(&unseen).await;
    forum.complete(&[]).run().await;
    let ended = forum.complete(&["--reload", "member"]).run().await;
    forum.assert_same(&ended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cascades_from_an_excluded_parent_are_synced() {
    let forum = ForumFixture::new(Kind::Sqlite).await;
    let (source, target, options) = (&forum.source, &forum.target, ["-x", "member"]);
    let check = ["check", &source.url, &target.url, "--follow"];
    let checked = Sterna::new(forum.lab.dir.path(), &check)
        .args(&options)
        .run()
        .await;
    assert!(checked.stdout.contains("deferred-tables"), "{checked}");
    forum.follow_with(&options).await;
    source.exec(CHANGES).await;
    // The sync after the conflict on post 5 deletes most rows.
    source
        .exec(&[
            "SET foreign_key_checks = 1",
            "DELETE FROM member WHERE id <> 6",
        ])
        .await;
    forum.complete(&options).ok().await;
    row_diff::assert_same(source, target, &["member"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cascades_after_the_final_position_do_not_prevent_verification() {
    let forum = ForumFixture::new(Kind::Postgres).await;
    forum.follow_a_while().await;
    forum.source.exec(&["DELETE FROM visit LIMIT 1"]).await;
    // At the fault point, one table has been read and five have not.
    let job = forum.complete(&["-o", "json", "--slots", "1", "--workers", "1"]);
    let delete = ["DELETE FROM member WHERE id = 13"];
    let ended = forum.run_with_changes(job, "verify-midway", &delete).await;
    ended.expect_ok();
    let report = ended.json();
    assert_eq!(report["verified"], true, "{report:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replayed_backup_is_consistent_or_fails_on_a_cascade() {
    let forum = ForumFixture::new(Kind::Mariadb).await;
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
    let created = forum.run_with_changes(backup("a"), "worker-before-prepare", &harmless);
    created.await.expect_ok();
    let restored = run(&["restore", &archive, &forum.target.url], "b")
        .run()
        .await;
    forum.assert_same(&restored).await;
    let failed = forum
        .run_with_changes(backup("c"), "worker-before-prepare", &CHANGES[..1])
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
async fn unsupported_cascades_are_rejected_before_copying() {
    let forum = ForumFixture::new(Kind::Sqlite).await;
    let refused = forum.complete(&["--target-mode", "append"]).run().await;
    for word in ["ST2012", "rows from other sources", "-x post"] {
        assert!(refused.stderr.contains(word), "{word}: {refused}");
    }
    let refused = forum
        .complete(&["--target-mode", "append", "-t", "post"])
        .run()
        .await;
    assert!(refused.stderr.contains("ST2012"), "{refused}");
    let plan = ["plan", &forum.source.url, &forum.target.url, "-x", "tag"];
    let planned = Sterna::new(forum.lab.dir.path(), &plan).ok().await;
    assert!(
        planned.stdout.contains("omits cascades to vote"),
        "{planned}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn children_of_keys_that_cannot_be_reproduced_are_deferred() {
    let forum = ForumFixture::new(Kind::Postgres).await;
    let (source, target) = (&forum.source, &forum.target);
    source.exec(&[
        "CREATE TABLE rate (id decimal(4, 1) PRIMARY KEY, up decimal(4, 1), FOREIGN KEY (up) REFERENCES rate (id) ON DELETE CASCADE)",
        "INSERT INTO rate VALUES (1.5, NULL), (2.5, 1.5)",
        "CREATE TABLE step (id int PRIMARY KEY, n int, up int AS (n - 1) STORED, FOREIGN KEY (up) REFERENCES step (id) ON DELETE CASCADE)",
        "INSERT INTO step (id, n) VALUES (1, NULL), (2, 2)",
        "CREATE TABLE node (id int PRIMARY KEY, up int, FOREIGN KEY (up) REFERENCES node (id) ON DELETE CASCADE)",
        "INSERT INTO node VALUES (1, NULL), (2, 1)",
    ]).await;
    let rules = "table=[{ name = 'member', filter = 'id > 0' }, { name = 'node', computed = [{ name = 'twice', type = 'bigint', expression = 'id * 2' }] }]";
    let options = ["--set", rules, "--accept=changed-results:step.up"];
    forum.follow_with(&options).await;
    source
        .exec(&["rate", "step", "node"].map(|table| format!("DELETE FROM {table} WHERE id < 2")))
        .await;
    source.exec(CHANGES).await;
    forum.complete(&options).ok().await;
    assert_eq!(
        target.query_bool("SELECT count(*) = 0 FROM node").await,
        Ok(true)
    );
    for database in [source, target] {
        database.exec(&["DROP TABLE node"]).await;
    }
    row_diff::assert_same(source, target, &[]).await;
}

/// The copy finds one inexact key and CDC the other, so that no verification is needed.
#[tokio::test(flavor = "multi_thread")]
async fn text_keys_that_differ_in_case_receive_their_cascades() {
    let forum = ForumFixture::new(Kind::Postgres).await;
    let (source, target) = (&forum.source, &forum.target);
    let options = ["--verify=none", "--case-insensitive=off"];
    source.exec(&["INSERT INTO visit VALUES ('M2', 7)"]).await;
    forum.follow_with(&options).await;
    source
        .exec(&["INSERT INTO vote VALUES (1, 'A', 7), (3, 'A', 7)"])
        .await;
    forum.follow_with(&options).await;
    source.exec(&CHANGES[..1]).await;
    forum
        .assert_same(&forum.complete(&options).run().await)
        .await;
    let key = "SELECT convalidated FROM pg_constraint WHERE conrelid = 'vote'::regclass AND contype = 'f'";
    assert_eq!(target.query_bool(key).await, Ok(false));
}

/// The reinserted post would keep the remarks and tags of the one that the cascade deleted.
#[tokio::test(flavor = "multi_thread")]
async fn grandchildren_of_a_reused_key_need_no_verification() {
    let forum = ForumFixture::new(Kind::Postgres).await;
    let job = forum.copy(&["--verify", "none"]);
    let reuse = [
        "DELETE FROM member WHERE id = 2",
        "INSERT INTO post (id, author) VALUES (1, 9)",
    ];
    let ended = forum
        .run_with_changes(job, "worker-before-prepare", &reuse)
        .await;
    forum.assert_same(&ended).await;
}

/// The second key changes after the replay's end, but before orphan cleanup reads the source.
#[tokio::test(flavor = "multi_thread")]
async fn children_of_a_filtered_parent_survive_its_key_change() {
    let forum = ForumFixture::new(Kind::Sqlite).await;
    let rules =
        "table=[{ name = 'member', filter = 'id == 1' }, { name = 'post', filter = 'id > 0' }]";
    let holds = ["worker-before-prepare", "follow-before-apply"].map(|at| (at, FaultHold::new()));
    let faults = Vec::from_iter(holds.iter().map(|(at, hold)| hold.at_each(at)));
    let job = forum.complete(&["-t", "{member,post}", "--set", rules]);
    let mut job = job
        .env("STERNA_LOG", "warn")
        .env("STERNA_FAULT", &faults.join(","))
        .spawn();
    for (id, (at, hold)) in (10..).zip(holds) {
        job.wait_output(at, short_wait()).await;
        forum
            .source
            .exec(&[format!("UPDATE member SET id = -id WHERE id = {id}")])
            .await;
        hold.release();
    }
    job.finish(short_wait()).await.expect_ok();
    let posts = "SELECT count(*) = 200 FROM post";
    assert_eq!(forum.target.query_bool(posts).await, Ok(true));
}
