//! The placement of rows by a shard map, judged by the source server's own partitioning.

use test_support::data::dataset::sqlite_exec;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{TestDir, short_wait};
use test_support::test_env::{Database, Kind};
use test_support::wait::until;

use super::fixture::{LIVE, RunningGroup, Server, query_strings, with_job_file};

/// A source and its shards on one server.
struct Split {
    server: Server,
    source: Database,
    shards: Vec<Database>,
}

impl Split {
    async fn start(kind: Kind, statements: &[&str]) -> Split {
        let server = Server::start(kind, &[]).await;
        let (source, mut shards) = (server.create("whole", statements).await, Vec::new());
        for name in ["s0", "s1", "s2"] {
            shards.push(server.create(name, &[]).await);
        }
        Split {
            server,
            source,
            shards,
        }
    }

    fn job(&self, sharding: &str, bounds: &[&str]) -> String {
        let mut job = format!(
            "source = {{ url = '{}' }}\nsharding = {{ {sharding} }}\n",
            self.server.url("whole")
        );
        for (shard, bounds) in self.shards.iter().zip(bounds) {
            job += &format!(
                "[[shards]]\nurl = '{}'\n{bounds}\n",
                self.server.url(&shard.name)
            );
        }
        job
    }
}

#[tokio::test]
async fn hashed_rows_follow_their_keys_and_a_misplaced_row_is_reported() {
    let split = Split::start(
        Kind::Postgres,
        &[
            "CREATE TABLE numbers (id int PRIMARY KEY, k bigint, body text)",
            "ALTER TABLE numbers ALTER body SET STORAGE EXTERNAL",
            "INSERT INTO numbers SELECT n, nullif(n, 0) * 3000000019, repeat('x', 4000)
             FROM generate_series(-20, 20) n",
            "CREATE TABLE words (k text PRIMARY KEY) PARTITION BY HASH (k)",
            "CREATE TABLE all_words PARTITION OF words FOR VALUES WITH (MODULUS 1, REMAINDER 0)",
            "INSERT INTO words SELECT left('é' || md5(n::text), n) FROM generate_series(0, 30) n",
            "CREATE TABLE uuids (k uuid PRIMARY KEY)",
            "INSERT INTO uuids SELECT md5(n::text)::uuid FROM generate_series(1, 20) n",
            "CREATE TABLE countries (id int PRIMARY KEY)",
        ],
    )
    .await;
    let job = split.job(
        "method = 'hash', key = 'k', reference = ['countries']",
        &[""; 3],
    );
    let live = LIVE.replace("[follow]", "[follow]\ndrift = 'apply'");
    let group = RunningGroup::start(TestDir::new(), &(job + &live)).await;
    split
        .source
        .exec(&[
            "UPDATE numbers SET k = nullif(id, 3) WHERE id >= 0",
            "UPDATE words SET k = k || '!' WHERE length(k) % 2 = 0",
            "INSERT INTO countries VALUES (1)",
        ])
        .await;
    group.run(&["verify"]).await.expect_ok();
    // NULL belongs to the first shard.
    let shard = &split.shards[1];
    shard
        .exec(&["INSERT INTO numbers VALUES (1000, NULL)"])
        .await;
    assert_eq!(group.run(&["verify"]).await.code, 10);
    shard.exec(&["DELETE FROM numbers WHERE id = 1000"]).await;
    split
        .source
        .exec(&[
            "CREATE TABLE later (k int PRIMARY KEY)",
            "INSERT INTO later SELECT generate_series(1, 20)",
        ])
        .await;
    for shard in &split.shards {
        until("the new table", short_wait(), || async {
            query_strings(
                shard,
                "SELECT relname::text FROM pg_class WHERE oid = to_regclass('later')",
            )
            .await
            .pop()
        })
        .await;
    }
    group.until_in_sync().await;
    group.complete().await;
    assert_hash_placement(&split).await;
}

async fn assert_hash_placement(split: &Split) {
    for table in ["numbers", "words", "uuids", "later"] {
        split
            .source
            .exec(&[format!(
                "CREATE TABLE by_{table} (LIKE {table}) PARTITION BY HASH (k)"
            )])
            .await;
        for (no, shard) in split.shards.iter().enumerate() {
            let rows = format!("SELECT md5(t::text) FROM {table} t");
            let own = format!(
                "{rows} WHERE satisfies_hash_partition('by_{table}'::regclass, 3, {no}, k) ORDER BY 1"
            );
            assert_eq!(
                query_strings(shard, &format!("{rows} ORDER BY 1")).await,
                query_strings(&split.source, &own).await,
                "{table} on shard {no}"
            );
        }
    }
    for shard in &split.shards {
        assert_eq!(
            query_strings(shard, "SELECT id::text FROM countries").await,
            ["1"]
        );
    }
}

#[tokio::test]
async fn each_method_places_every_row_once() {
    let split = Split::start(
        Kind::Mariadb,
        &[
            "CREATE TABLE t (id bigint unsigned PRIMARY KEY, k int, name varchar(9))",
            "INSERT INTO t
             VALUES (1, -1, 'a'), (2, NULL, 'Z'), (3, 4, NULL), (4, -2, 'é'), (5, 7, 'm')",
        ],
    )
    .await;
    let long_list = format!("values = {:?}", Vec::from_iter(-1..999));
    for (sharding, bounds, expected) in [
        ("method = 'hash', key = 'id'", ["", ""], ["12", "345"]),
        (
            "method = 'modulo', key = 'k'",
            ["", "nulls = true"],
            ["34", "125"],
        ),
        (
            "method = 'range', key = 'name'",
            ["to = 'm'", "from = 'm'"],
            ["123", "45"],
        ),
        (
            "method = 'list', key = 'k'",
            [long_list.as_str(), "default = true"],
            ["135", "24"],
        ),
    ] {
        let (dir, job) = (TestDir::new(), split.job(sharding, &bounds));
        with_job_file(&dir, &job, &["clone"])
            .run()
            .await
            .expect_ok();
        for (shard, expected) in split.shards.iter().zip(expected) {
            let ids = query_strings(shard, "SELECT CAST(id AS char) FROM t ORDER BY id").await;
            assert_eq!(ids.concat(), expected, "{sharding}");
            shard.exec(&["DROP TABLE t"]).await;
        }
    }
}

#[tokio::test]
async fn check_names_unassigned_tables_skew_and_crossing_keys() {
    let split = Split::start(
        Kind::Postgres,
        &[
            "CREATE TABLE tenants (id int PRIMARY KEY)",
            "CREATE TABLE users (id serial PRIMARY KEY, k int REFERENCES tenants,
             mail text UNIQUE, boss int REFERENCES users)",
            "INSERT INTO tenants VALUES (2), (4)",
        ],
    )
    .await;
    let keys = "key = 'k', keys = { tenants = 'id' }";
    for (keys, expected) in [
        ("key = 'k'", vec![("shard-map", "failed", "tenants")]),
        (
            keys,
            vec![
                ("shard-map", "passed", "NULL"),
                ("shard-skew", "warning", "100%"),
                ("shard-unique-keys", "warning", "users_mail_key"),
                ("shard-foreign-keys", "warning", "users_boss_fkey"),
            ],
        ),
    ] {
        let (dir, job) = (
            TestDir::new(),
            split.job(&format!("method = 'modulo', {keys}"), &[""; 2]),
        );
        let output = with_job_file(&dir, &job, &["check", "-o", "json"])
            .run()
            .await;
        let report = output.json();
        for (name, verdict, subject) in expected {
            let mut checks = report["checks"].as_array().expect("a list").iter();
            let check = checks
                .find(|check| check["name"] == name)
                .unwrap_or_else(|| panic!("{name}: {output}"));
            let found = check["found"].to_string();
            assert!(
                check["verdict"] == verdict && found.contains(subject),
                "{check}"
            );
            assert!(
                !found.contains("users_k_fkey") && !found.contains("tenants (primary key)"),
                "{check}"
            );
        }
    }
}

#[tokio::test]
async fn a_row_that_moves_after_a_shard_has_stopped_fails_the_split() {
    let split = Split::start(
        Kind::Postgres,
        &[
            "CREATE TABLE t (id int PRIMARY KEY, k int)",
            "INSERT INTO t VALUES (1, 1)",
            "CREATE VIEW v AS TABLE t",
        ],
    )
    .await;
    let job = split.job("method = 'modulo', key = 'k'", &[""; 2]);
    for options in [&[][..], &["--snapshot"], &["--follow"]] {
        let (dir, hold) = (TestDir::new(), FaultHold::new());
        let clone = with_job_file(&dir, &job, &["clone"])
            .args(options)
            .env("STERNA_LOG", "warn");
        let process = clone
            .env("STERNA_FAULT", &hold.at_each("objects-midway"))
            .spawn();
        let (_dir, mut process) = if options == ["--follow"] {
            let group = RunningGroup::attach(dir, process).await;
            group.run(&["complete", "--yes"]).await.expect_ok();
            (group.dir, group.process)
        } else {
            (dir, process)
        };
        process
            .wait_output("fault point stalls", short_wait())
            .await;
        split.source.exec(&["UPDATE t SET k = k + 1"]).await;
        hold.release();
        let ended = process.finish(short_wait()).await;
        assert!(
            ended.code != 0 && ended.stderr.contains("lost or doubled"),
            "{options:?}: {ended}"
        );
        for shard in &split.shards[..2] {
            shard.exec(&["DROP TABLE t CASCADE"]).await;
        }
    }
}

#[tokio::test]
async fn sqlite_shards_are_verified() {
    let dir = TestDir::new();
    let [whole, even, odd] = ["whole.db", "even.db", "odd.db"].map(|name| dir.file(name));
    sqlite_exec(
        &whole,
        "CREATE TABLE t (id int PRIMARY KEY, k int); INSERT INTO t VALUES (1, 1), (2, 2)",
    )
    .await;
    let job = format!(
        "source = {{ url = 'sqlite://{whole}' }}\nsharding = {{ method = 'modulo', key = 'k' }}\n\
         shards = [{{ name = 'even', url = 'sqlite://{even}' }}, {{ name = 'odd', url = 'sqlite://{odd}' }}]\n"
    );
    for command in ["clone", "verify"] {
        with_job_file(&dir, &job, &[command]).ok().await;
    }
    sqlite_exec(&even, "INSERT INTO t VALUES (1, 1)").await;
    let verified = with_job_file(&dir, &job, &["verify"]).run().await;
    assert_eq!(verified.code, 10, "{verified}");
}
