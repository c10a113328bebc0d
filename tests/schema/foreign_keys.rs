//! Foreign keys to tables outside a job, keys that loading bypasses, and keys that wait for a cutover.

use test_support::accounts::use_superuser;
use test_support::oracle::row_diff;
use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{Sterna, TestDir, clone, short_wait};
use test_support::test_env::{ACCEPT_CASE, Database, Kind, TestEnv};
use test_support::wait::until;

use crate::cutover::fixture::CutoverFixture;

const PEOPLE: &str =
    "CREATE TABLE person (id int PRIMARY KEY); INSERT INTO person VALUES (1), (2), (3), (4)";
const ADDRESSES: &str = "CREATE TABLE country (code varchar(2) PRIMARY KEY); CREATE TABLE address (id int \
    PRIMARY KEY, land varchar(2), CONSTRAINT address_land FOREIGN KEY (land) REFERENCES country (code))";
const ORPHAN: &str = "INSERT INTO orders VALUES (9, 9)";

/// Deletes cascade from `parent` through `orders` to `line`.
fn orders(parent: &str) -> String {
    format!(
        "CREATE TABLE orders (id int PRIMARY KEY, person int, CONSTRAINT buyer FOREIGN KEY (person) \
         REFERENCES {parent} (id) ON DELETE CASCADE); CREATE TABLE line (id int PRIMARY KEY, CONSTRAINT \
         part FOREIGN KEY (id) REFERENCES orders (id) ON DELETE CASCADE); \
         INSERT INTO orders VALUES (1, 1), (2, 2), (3, 3), (4, 4); INSERT INTO line SELECT id FROM orders"
    )
}

async fn assert_enforced(database: &Database) {
    let refused = database.query_bool(ORPHAN).await;
    assert!(
        refused.as_ref().is_err_and(|error| error.contains("buyer")),
        "{refused:?}"
    );
}

async fn until_true(database: &Database, query: &str) {
    until(query, short_wait(), || async {
        (database.query_bool(query).await == Ok(true)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_chain_keeps_a_key_to_another_database_and_its_cascades() {
    let env = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    use_superuser(env.dir.path(), "a key references another database");
    let accounts = env.database(Kind::Mariadb, "accounts").await;
    let source = env.database(Kind::Mariadb, "src").await;
    let target = env.database(Kind::Mariadb, "tgt").await;
    accounts.script(PEOPLE).await;
    // A table of the same name is not the parent.
    source.script(PEOPLE).await;
    source
        .script(&orders(&format!("{}.person", accounts.name)))
        .await;
    let flag = "omitted-integrity:buyer on orders";
    let plan = Sterna::new(env.dir.path(), &["plan", &source.url, &target.url]);
    let planned = plan.args(&["--accept", flag]).ok().await;
    assert!(planned.stdout.contains("snapshot"), "{planned}");
    let archive = format!("file://{}", env.dir.file("archive"));
    let backup = |option| {
        Sterna::new(
            env.dir.path(),
            &["backup", "create", &source.url, &archive, option],
        )
    };
    backup("--keep-log").ok().await;
    accounts.script("DELETE FROM person WHERE id = 1").await;
    source
        .script("DELETE FROM person WHERE id = 2; INSERT INTO orders VALUES (5, 3)")
        .await;
    backup("--since=latest").ok().await;
    Sterna::new(env.dir.path(), &["restore", &archive, &target.url])
        .ok()
        .await;
    row_diff::assert_same(&source, &target, &[]).await;
    assert_enforced(&target).await;
    target.script("DROP TABLE line, orders, person").await;

    // A one-time copy beside the source does not constrain the source's parent.
    let refused = env.clone(&source, &target, &[]).run().await;
    assert!(
        refused.code == 8 && refused.stderr.contains(flag),
        "{refused}"
    );
    env.clone(&source, &target, &["--accept", flag]).ok().await;
    accounts.script("DELETE FROM person").await;
    let is_kept = target.query_bool("SELECT count(*) = 4 FROM orders").await;
    assert_eq!(is_kept, Ok(true));
    source.script("DROP TABLE line, orders").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_the_target_cannot_create_stops_the_copy_until_it_is_accepted() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    source
        .script(&format!(
            "{PEOPLE}; CREATE TABLE orders (id int, person int CONSTRAINT buyer REFERENCES person) \
             PARTITION BY LIST (id); CREATE TABLE rest PARTITION OF orders DEFAULT; \
             SET session_replication_role = replica; {ORPHAN}"
        ))
        .await;
    let flag = "omitted-integrity:buyer on orders";
    let copy = || clone(&env.dir, &source.url, &target.url);
    for _ in 0..2 {
        let stopped = copy().run().await;
        assert!(
            stopped.code == 8 && stopped.stderr.contains(flag),
            "{stopped}"
        );
    }
    copy().args(&["--accept", flag]).ok().await;
    row_diff::assert_same(&source, &target, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_to_an_excluded_table_cascades_through_cutover_and_failback() {
    let env = TestEnv::new(&[Kind::Mariadb]).await.expect("available");
    let source = env.database(Kind::Mariadb, "src").await;
    let target = env.database(Kind::Mariadb, "tgt").await;
    source
        .script(&format!("{PEOPLE}; {}", orders("person")))
        .await;
    target.script(PEOPLE).await;
    let urls = (source.url.as_str(), target.url.as_str());
    let job = CutoverFixture::start_with(TestDir::new(), urls, "", &[], &["-x", "person"]).await;
    source.script("DELETE FROM person WHERE id = 1").await;
    job.switch("cutover").await;
    assert_enforced(&target).await;
    target
        .script("DELETE FROM person WHERE id = 2; DELETE FROM orders WHERE id = 3")
        .await;
    job.switch("reverse").await;
    job.complete().await;
    let drop_parent = "SET foreign_key_checks = 0; DROP TABLE person";
    target.script(drop_parent).await;
    row_diff::assert_same(&source, &target, &["person"]).await;
    assert_eq!(
        source.query_bool("SELECT sum(id) = 4 FROM line").await,
        Ok(true)
    );
    assert_enforced(&source).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_keys_are_validated_after_the_load() {
    for (kind, land, code) in [
        (Kind::Postgres, "us", 10),
        (Kind::Sqlite, "us", 10),
        (Kind::Mariadb, "xx", 0),
    ] {
        let env = TestEnv::new(&[Kind::Mariadb, kind])
            .await
            .expect("available");
        let source = env.database(Kind::Mariadb, "src").await;
        let target = env.database(kind, "tgt").await;
        // `xx` has no parent on the source either.
        source
            .script(&format!(
                "{ADDRESSES}; SET foreign_key_checks = 0; INSERT INTO country VALUES ('US'); \
             INSERT INTO address VALUES (1, 'US'), (2, '{land}'), (3, NULL)"
            ))
            .await;
        target.script(ADDRESSES).await;
        let named = format!("1 in address (parent country), such as (land) = ({land})");
        assert_reported(&env, &[&source.url, &target.url], code, &named).await;
    }
}

/// Asserts that a copy into existing tables and a separate verification report the same violation.
async fn assert_reported(env: &TestEnv, args: &[&str], code: i32, named: &str) {
    let copy = clone(&env.dir, args[0], args[1]).args(&["--target-mode", "truncate", ACCEPT_CASE]);
    let verify = Sterna::new(env.dir.path(), &["verify", args[0], args[1], "--rows-only"]);
    for command in [copy, verify] {
        let ended = command.args(&args[2..]).run().await;
        assert!(
            ended.code == code && ended.to_string().contains(named),
            "{ended}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_keys_are_validated_in_a_mapped_database() {
    let env = TestEnv::new(&[Kind::Postgres, Kind::Mariadb])
        .await
        .expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    let target = env.database(Kind::Mariadb, "tgt").await;
    let mapped = env.database(Kind::Mariadb, "geo").await;
    source
        .script(&format!(
            "CREATE SCHEMA geo; SET search_path = geo; {ADDRESSES}; ALTER TABLE address DROP \
             CONSTRAINT address_land; INSERT INTO country VALUES ('US'); \
             INSERT INTO address VALUES (1, 'US'), (2, 'xx')"
        ))
        .await;
    mapped.script(ADDRESSES).await;
    use_superuser(env.dir.path(), "the job writes a second database");
    let map = format!("--map-schema=geo={}", mapped.name);
    let named = format!("1 in {0}.address (parent {0}.country)", mapped.name);
    assert_reported(&env, &[&source.url, &target.url, &map], 0, &named).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replicated_row_that_violates_an_existing_key_prevents_a_cutover() {
    let env = TestEnv::new(&[Kind::Mariadb, Kind::Postgres])
        .await
        .expect("available");
    let source = env.database(Kind::Mariadb, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    source.script(ADDRESSES).await;
    target.script(ADDRESSES).await;
    let (urls, options) = (
        (source.url.as_str(), target.url.as_str()),
        ["--target-mode", "truncate", ACCEPT_CASE],
    );
    let job = CutoverFixture::start_with(TestDir::new(), urls, "", &[], &options).await;
    source
        .script("INSERT INTO country VALUES ('US'); INSERT INTO address VALUES (1, 'us')")
        .await;
    until_true(&target, "SELECT count(*) = 1 FROM address").await;
    let refused = job.run(&["cutover", "--yes", "--wait"]).await;
    assert!(
        refused.code != 0 && refused.to_string().contains("address_land"),
        "{refused}"
    );
    source.script("UPDATE address SET land = 'US'").await;
    job.complete_with(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_the_account_cannot_disable_are_created_by_the_cutover() {
    const VALID_KEYS: &str =
        "SELECT count(*) = 2 FROM pg_constraint WHERE contype = 'f' AND convalidated";
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    source
        .script(&format!("{PEOPLE}; {}", orders("person")))
        .await;
    source
        .script("COMMENT ON CONSTRAINT part ON line IS 'kept'")
        .await;
    let role = &target.name;
    let setup =
        format!("CREATE ROLE {role} LOGIN REPLICATION; ALTER DATABASE {role} OWNER TO {role}");
    target.script(&format!("{PEOPLE}; {setup}")).await;
    let url = target.url.replace("postgres@", &format!("{role}@"));
    let (dir, options) = (TestDir::new(), ["-x", "person"]);
    let planned = Sterna::new(dir.path(), &["plan", &source.url, &url])
        .args(&options)
        .args(&["--accept", "omitted-integrity:buyer on orders"])
        .ok()
        .await;
    assert!(
        planned.stdout.contains("foreign key buyer on orders"),
        "{planned}"
    );
    let grant = format!("GRANT SELECT, REFERENCES ON person TO {role}");
    target.script(&grant).await;
    let urls = (source.url.as_str(), url.as_str());
    let hold = FaultHold::new();
    let fault = [("STERNA_FAULT", hold.at_each("cutover-settle-midway"))];
    let job = CutoverFixture::start_with(dir, urls, "", &fault, &options).await;
    // The first attempt is rolled back after it has created the keys.
    job.run(&["cutover", "--yes"]).await.expect_ok();
    until_true(
        &target,
        "SELECT count(*) = 2 FROM pg_constraint WHERE contype = 'f'",
    )
    .await;
    job.run(&["cutover", "abort"]).await.expect_ok();
    hold.release();
    job.until_step("undone").await;
    source
        .script("DELETE FROM person WHERE id = 1; UPDATE orders SET person = 2")
        .await;
    job.switch("cutover").await;
    assert_enforced(&target).await;
    let comment = "SELECT count(*) = 1 FROM pg_description WHERE description = 'kept'";
    assert_eq!(target.query_bool(comment).await, Ok(true));
    until_true(&target, VALID_KEYS).await;
    target.script("DELETE FROM orders WHERE id = 3").await;
    job.run(&["reverse", "--no-reverse", "--yes", "--wait"])
        .await
        .expect_ok();
    job.complete().await;
    target.script("DROP TABLE person CASCADE").await;
    row_diff::assert_same(&source, &target, &["person"]).await;
    assert_eq!(source.query_bool(VALID_KEYS).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_validated_or_reported_after_a_reload_in_reverse() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    source.script(&format!(
        "{PEOPLE}; {}; CREATE TABLE own_a (id int CONSTRAINT kept REFERENCES orders); CREATE TABLE own_b \
         (id int CONSTRAINT broken REFERENCES orders); INSERT INTO own_b VALUES (4); \
         COMMENT ON CONSTRAINT kept ON own_a IS 'mine'", orders("person"))).await;
    let urls = (source.url.as_str(), target.url.as_str());
    let job = CutoverFixture::start_with(TestDir::new(), urls, "", &[], &["-x", "own_*"]).await;
    job.switch("cutover").await;
    target.script("DELETE FROM orders WHERE id = 4").await;
    until_true(&source, "SELECT count(*) = 3 FROM line").await;
    job.run(&["reload", "-t", "orders"]).await.expect_ok();
    let invalid = "FROM pg_constraint WHERE NOT convalidated";
    until_true(&source, &format!("SELECT count(*) = 4 {invalid}")).await;
    job.run(&["complete", "--yes"]).await.expect_ok();
    let ended = job.finish().await;
    let only_broken = format!("SELECT array_agg(conname) = '{{broken}}' {invalid}");
    assert_eq!(source.query_bool(&only_broken).await, Ok(true));
    assert!(
        ended.stdout.contains("VALIDATE CONSTRAINT broken"),
        "{ended}"
    );
    let comment = "SELECT count(*) = 1 FROM pg_description WHERE description = 'mine'";
    assert_eq!(source.query_bool(comment).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parent_whose_name_differs_in_case_is_outside_the_job() {
    let env = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = env.database(Kind::Postgres, "src").await;
    let target = env.database(Kind::Postgres, "tgt").await;
    let namesake = "CREATE TABLE \"Person\" (id int PRIMARY KEY)";
    source
        .script(&format!("{PEOPLE}; {namesake}; {}", orders("person")))
        .await;
    let plan = ["plan", &source.url, &target.url, "-x", "person"];
    let planned = Sterna::new(env.dir.path(), &plan).ok().await;
    assert!(
        planned.stdout.contains("foreign key buyer on orders"),
        "{planned}"
    );
}
