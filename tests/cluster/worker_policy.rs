//! What a submitted job can make a worker do, and which worker gets it.

use serde_json::Value;
use test_support::data::dataset::ids_sqlite;
use test_support::oracle::row_diff;
use test_support::processes::cluster::{Cluster, http_get};
use test_support::processes::sterna_command::short_wait;
use test_support::test_env::{Database, Kind, TestEnv};
use test_support::wait::until;

const TABLE: [&str; 2] = [
    "CREATE TABLE item (id int PRIMARY KEY, name varchar(20))",
    "INSERT INTO item VALUES (1, 'confidential')",
];

async fn start() -> Cluster {
    let mut cluster = Cluster::unstarted_with_tls(1);
    cluster.start_coordinators().await;
    cluster.start_worker("w1", &[]);
    cluster
}

/// Submits a job without adding to the policy.
async fn submit(cluster: &Cluster, name: &str, source: &str, target: &str, more: &str) {
    let text = format!(
        "version = 1\nname = '{name}'\n[source]\nurl = '{source}'\n[target]\nurl = '{target}'\n{more}"
    );
    std::fs::write(cluster.dir.file("job.toml"), text).expect("writable");
    cluster.sterna(&["apply", "-f", "job.toml"]).ok().await;
}

/// Waits until the policy has failed the job, and returns the lines that the error says to add.
async fn missing_lines(cluster: &Cluster, job: &str) -> Vec<String> {
    let has_ended = |status: &Value| status["phase"] == "Failed" || status["phase"] == "Completed";
    let status = cluster
        .wait_status(job, "the job to end", short_wait(), has_ended)
        .await;
    assert_eq!(status["failure"]["code"], "ST8009", "{status:#}");
    let what = status["failure"]["what"].as_str().expect("a message");
    what.lines().skip(1).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_job_resumes_once_its_lines_are_added() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let (cluster, source) = (start().await, lab.database(Kind::Postgres, "shop").await);
    source.exec(&TABLE).await;
    let target = lab.database(Kind::Sqlite, "copy").await;
    submit(&cluster, "shop", &source.url, &target.url, "").await;
    let lines = missing_lines(&cluster, "shop").await;
    let account = source.url.replace("//postgres@", "//job_source@");
    assert_eq!(
        lines,
        [
            format!("directory {}", lab.dir.path().display()),
            format!("secret env TEST_DATABASE_PASSWORD to {account}")
        ]
    );
    assert!(!std::path::Path::new(&target.name).exists());
    lines
        .iter()
        .for_each(|line| cluster.authority().allow(line));
    cluster.sterna(&["resume", "-j", "shop"]).ok().await;
    cluster
        .wait_completed("shop", short_wait())
        .await
        .expect_ok();
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unlisted_secrets_files_programs_and_addresses_are_not_touched() {
    let (cluster, lab) = (start().await, TestEnv::new(&[]).await.expect("available"));
    cluster
        .authority()
        .allow(&format!("directory {}", lab.dir.path().display()));
    cluster
        .authority()
        .allow("secret env TEST_DATABASE_PASSWORD to postgres://app@127.0.0.1:1/shop");
    // Nothing may connect to this listener.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let (address, witness) = (
        listener.local_addr().expect("an address"),
        cluster.dir.file("witness"),
    );
    let (ids, other) = (
        ids_sqlite(&lab.dir.file("ids.db"), 10).await,
        format!("postgres://app@{address}/shop"),
    );
    let allowed = format!("sqlite:{}", lab.dir.file("new.db"));
    let key = format!("{}/worker.key", cluster.authority().dir);
    let cases = [
        (
            other.clone(),
            "password = { env = 'TEST_DATABASE_PASSWORD' }".to_owned(),
            format!("secret env TEST_DATABASE_PASSWORD to {other}"),
        ),
        (
            other.clone(),
            format!("password = {{ file = '{key}' }}"),
            format!("secret file {key} to {other}"),
        ),
        (
            other.clone(),
            format!("password = {{ command = ['touch', '{witness}'] }}"),
            format!("secret command touch {witness} to {other}"),
        ),
        (
            format!("sqlite:{witness}"),
            String::new(),
            format!("directory {}", cluster.dir.path().display()),
        ),
        (
            allowed.clone(),
            format!("[throttle]\ncommand = 'touch {witness}'"),
            format!("program sh -c \"touch {witness}\""),
        ),
        (
            allowed,
            format!("[throttle]\nhttp = 'http://{address}/check'"),
            format!("http http://{address}"),
        ),
    ];
    for (number, (target, more, line)) in cases.into_iter().enumerate() {
        let job = format!("denied{number}");
        submit(&cluster, &job, &ids, &target, &more).await;
        assert_eq!(missing_lines(&cluster, &job).await, [line]);
        cluster
            .sterna(&["delete", "-j", &job, "--force"])
            .ok()
            .await;
    }
    assert!(listener.accept().is_err() && !std::path::Path::new(&witness).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_inherit_no_passwords_and_load_queries_only_read() {
    let lab = TestEnv::new(&[Kind::Postgres, Kind::Mariadb])
        .await
        .expect("available");
    let mut cluster = Cluster::unstarted_with_tls(1);
    cluster.start_coordinators().await;
    cluster.start_worker("w1", &[("PGPASSWORD", "unused"), ("HARMLESS", "kept")]);
    for (job, kind) in [("postgres", Kind::Postgres), ("mariadb", Kind::Mariadb)] {
        let source = lab.database(kind, job).await;
        source.exec(&TABLE).await;
        let queries = hostile_queries(&source).await;
        let (target, environment) = (
            format!("sqlite:{}", lab.dir.file(job)),
            cluster.dir.file(&format!("{job}.env")),
        );
        let more = format!(
            "[follow]\nmode = 'live'\n[throttle]\ncommand = 'env >{environment}.new && mv {environment}.new {environment}'"
        );
        let file = cluster.job_file(job, &source.url, &target, &more);
        cluster
            .sterna(&["apply", "-f", &file, "--wait-for", "Following"])
            .ok()
            .await;
        let variables = until("the command to run", short_wait(), || async {
            std::fs::read_to_string(&environment).ok()
        })
        .await;
        assert!(
            variables.contains("HARMLESS=kept") && !variables.contains("PASSWORD"),
            "{variables}"
        );
        for (query, reason) in queries {
            cluster
                .sterna(&["set", "-j", job, "--unset", "throttle.max_load"])
                .ok()
                .await;
            let setting = format!("throttle.max_load.source={{ \"{query}\" = 5 }}");
            cluster.sterna(&["set", "-j", job, &setting]).ok().await;
            let is_reported = |status: &Value| status["throttle"].to_string().contains(reason);
            let status = cluster
                .wait_status(job, reason, short_wait(), is_reported)
                .await;
            assert!(!status.to_string().contains("confidential"), "{status:#}");
        }
        assert_eq!(
            source.query_bool("SELECT count(*) = 1 FROM item").await,
            Ok(true)
        );
        cluster.sterna(&["cancel", "-j", job]).ok().await;
        cluster
            .wait_status(job, "the job to end", short_wait(), |status| {
                status["phase"] == "Cancelled"
            })
            .await;
    }
    assert!(!cluster.worker("w1").err().contains("confidential"));
}

/// Returns load queries that would delete or reveal the row of `item`, each with the expected error.
async fn hostile_queries(source: &Database) -> [(String, &'static str); 4] {
    let (schema, function, read_only, quoting, invalid) = match source.kind {
        Kind::Postgres => (
            "public",
            "SECURITY DEFINER LANGUAGE sql AS 'DELETE FROM public.item RETURNING id'",
            "SQLSTATE 25006",
            "name::int",
            "SQLSTATE 22P02",
        ),
        _ => (
            source.name.as_str(),
            "DETERMINISTIC BEGIN DELETE FROM item; RETURN 1; END",
            "error 1792",
            "EXTRACTVALUE(1, CONCAT('$', name))",
            "error 1105",
        ),
    };
    let create = format!("CREATE FUNCTION erase() RETURNS int {function}");
    source
        .exec(&[&create, "GRANT EXECUTE ON FUNCTION erase TO PUBLIC"])
        .await;
    [
        (format!("SELECT {schema}.erase()"), read_only),
        (format!("SELECT name FROM {schema}.item"), "not a number"),
        (format!("SELECT {quoting} FROM {schema}.item"), invalid),
        (
            format!("SELECT 1; COMMIT; SELECT {schema}.erase()"),
            "one SELECT",
        ),
    ]
}

/// A CDC job named `shop` between SQLite files, which the policy of worker `w1` allows.
struct PlacedJob {
    cluster: Cluster,
    lab: TestEnv,
    source: Database,
    target: Database,
}

impl PlacedJob {
    async fn start() -> PlacedJob {
        let lab = TestEnv::new(&[]).await.expect("available");
        let source = lab.database(Kind::Sqlite, "source").await;
        let target = lab.database(Kind::Sqlite, "target").await;
        ids_sqlite(&source.name, 1).await;
        let mut job = PlacedJob {
            cluster: Cluster::start(1, 0).await,
            lab,
            source,
            target,
        };
        job.start_worker("w1", &job.rule());
        job.submit("").await;
        job.replicates(2).await;
        job
    }

    async fn submit(&self, more: &str) {
        let more = format!("[follow]\nmode = 'live'\n{more}");
        submit(
            &self.cluster,
            "shop",
            &self.source.url,
            &self.target.url,
            &more,
        )
        .await;
        self.wait_for(|status| status["phase"] == "Following").await;
    }

    fn rule(&self) -> String {
        format!("directory {}\n", self.lab.dir.path().display())
    }

    fn set_policy(&self, worker: &str, text: &str) -> String {
        let (new, path) = (
            self.cluster.dir.file("new"),
            self.cluster.dir.file(&format!("{worker}.policy")),
        );
        std::fs::write(&new, text).expect("writable");
        std::fs::rename(new, &path).expect("writable");
        path
    }

    fn start_worker(&mut self, name: &str, policy: &str) {
        let path = self.set_policy(name, policy);
        self.cluster.start_worker(name, &[("STERNA_POLICY", &path)]);
    }

    async fn wait_for(&self, condition: fn(&Value) -> bool) -> Value {
        self.cluster
            .wait_status("shop", "the job's status", short_wait(), condition)
            .await
    }

    async fn replicates(&self, id: u32) {
        self.source
            .exec(&[&format!("INSERT INTO t VALUES ({id})")])
            .await;
        let query = format!("SELECT count(*) = {id} FROM t");
        until("the row to arrive", short_wait(), || async {
            (self.target.query_bool(&query).await == Ok(true)).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn work_follows_the_policy_and_waits_for_a_restarting_worker() {
    let mut job = PlacedJob::start().await;
    job.start_worker("w2", "");
    job.cluster.wait_workers(2).await;
    job.cluster.worker("w1").signal("TERM");
    job.wait_for(|status| status["waits_for"].to_string().contains("worker w1"))
        .await;
    job.start_worker("w1", &job.rule());
    job.replicates(3).await;

    job.set_policy("w2", &job.rule());
    let is_idle = async |name: &str, is_refusing: bool| {
        let listed = job.cluster.json(&["node", "list"]).await;
        let worker = listed["workers"]
            .as_array()?
            .iter()
            .find(|worker| worker["name"] == name)?;
        (worker["slots_busy"] == 0 && worker["refused_jobs"].is_object() == is_refusing)
            .then_some(())
    };
    until("w2 to accept the job", short_wait(), || {
        is_idle("w2", false)
    })
    .await;
    job.set_policy("w1", "");
    until("w1 to stop", short_wait(), || is_idle("w1", true)).await;
    job.replicates(4).await;

    job.set_policy("w2", "");
    assert_eq!(
        missing_lines(&job.cluster, "shop").await,
        [job.rule().trim_end()]
    );
    let failure = job.cluster.status("shop").await["failure"].to_string();
    assert!(
        failure.contains("w1") && failure.contains("w2"),
        "{failure}"
    );
    job.set_policy("w1", &job.rule());
    job.cluster.sterna(&["resume", "-j", "shop"]).ok().await;
    job.replicates(5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_policy_is_reported_and_only_withdraws_access() {
    let mut job = PlacedJob::start().await;
    job.set_policy("w1", &(job.rule() + "directroy /srv"));
    job.cluster
        .worker("w1")
        .wait_output("w1.policy:2", short_wait())
        .await;
    let other = format!("sqlite:{}", job.lab.dir.file("other.db"));
    submit(&job.cluster, "new", &job.source.url, &other, "").await;
    assert!(missing_lines(&job.cluster, "new").await.is_empty());
    assert!(job.cluster.json(&["node", "list"]).await["workers"][0]["policy_error"].is_string());
    let (_, metrics) = http_get(&job.cluster.coordinators[0].http, "/metrics")
        .await
        .expect("metrics");
    assert!(
        metrics.contains("sterna_policy_invalid{worker=\"w1\"} 1"),
        "{metrics}"
    );
    job.replicates(3).await;
    job.set_policy("w1", "directroy /srv");
    assert_eq!(
        missing_lines(&job.cluster, "shop").await,
        [job.rule().trim_end()]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cutover_finishes_although_its_rules_are_removed() {
    let job = PlacedJob::start().await;
    let policy = job.set_policy("w1", &(job.rule() + "program sh *"));
    job.submit(&format!(
        "[cutover]\nmax_write_stop = '200s'\nhold.exec = ['sh', '-c', ': >{policy}']\nrelease.exec = ['sh', '-c', ':']"
    )).await;
    job.cluster
        .sterna(&["cutover", "-j", "shop", "--yes", "--wait"])
        .ok()
        .await;
    assert_eq!(std::fs::read_to_string(policy).expect("readable"), "");
    job.target.exec(&["INSERT INTO t VALUES (3)"]).await;
}
