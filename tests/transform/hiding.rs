//! Masks, filters and exclusions reach every table that holds the same data, or the job is refused.

use test_support::processes::sterna_command::Sterna;
use test_support::test_env::{Kind, TestEnv};

const SHOP: &str =
    "CREATE TABLE customer (id int PRIMARY KEY, tenant numeric(19), mail text UNIQUE);
    CREATE TABLE former () INHERITS (customer);
    CREATE TABLE orders (id int PRIMARY KEY, buyer text REFERENCES customer (mail));
    CREATE TABLE visit (id int) PARTITION BY LIST (id);
    CREATE TABLE early PARTITION OF visit DEFAULT;
    INSERT INTO customer VALUES (1, 1000000000000000007, 'a@x'), (2, 1000000000000000008, 'b@x');
    INSERT INTO former VALUES (3, 1000000000000000007, 'c@x'), (4, 1000000000000000008, 'd@x');
    INSERT INTO orders VALUES (1, 'a@x')";
const RULE: &str = "table=[{ name = 'customer', filter = 'tenant == 1000000000000000007', \
    column = [{ name = 'mail', mask = { hash = { salt = { env = 'SALT' } } } }] }]";

#[tokio::test(flavor = "multi_thread")]
async fn rules_and_exclusions_reach_children_and_referencing_columns() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "hiding").await;
    let target = lab.database(Kind::Sqlite, "hiding_copy").await;
    source.exec(&[SHOP]).await;
    let excluded = [
        "-x", "early", "-x", "customer", "-x", "ordres", "-x", "Visit",
    ];
    let refused = lab.clone(&source, &target, &excluded).run().await;
    for part in ["row filter", "exclude this table too", "ordres", "Visit"] {
        assert!(
            refused.code == 8 && refused.stderr.contains(part),
            "{refused}"
        );
    }
    let options = ["--set", RULE, "--accept", "changed-results:*"];
    lab.clone(&source, &target, &options)
        .env("SALT", "pepper")
        .ok()
        .await;
    for holds in [
        "SELECT count(*) = 1 AND min(length(mail)) = 64 FROM customer",
        "SELECT count(*) = 1 AND min(length(mail)) = 64 FROM former",
        "SELECT count(*) = 1 FROM orders JOIN customer ON buyer = mail",
        "SELECT count(*) = 1 FROM pragma_foreign_key_list('orders')",
    ] {
        assert_eq!(target.query_bool(holds).await, Ok(true), "{holds}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_or_a_filter_of_a_child_does_not_open_a_way_around_a_rule() {
    const RULES: &str = "table=[{ name = 'member', column = [{ name = 'mail', mask = { hash = { salt = { env = 'SALT' } } } }] }, \
        { name = 'note', filter = 'tenant == 7' }, { name = 'old_note', filter = 'id > 0' }]";
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "around").await;
    let target = lab.database(Kind::Sqlite, "around_copy").await;
    let schema = "CREATE TABLE member (id int, mail text) PARTITION BY LIST (id);
        CREATE TABLE early PARTITION OF member (UNIQUE (mail)) DEFAULT;
        CREATE TABLE orders (id int PRIMARY KEY, buyer text REFERENCES early (mail));
        CREATE TABLE note (id int, tenant int); CREATE TABLE old_note () INHERITS (note);
        INSERT INTO member VALUES (1, 'a@x'); INSERT INTO orders VALUES (1, 'a@x')";
    source.exec(&[schema]).await;
    let copy = |accept: &[&str]| {
        let options = [
            "--set",
            RULES,
            "--accept=changed-results:*",
            "--accept=omitted-integrity:*",
        ];
        let command = lab.clone(&source, &target, &options).args(accept);
        command.env("SALT", "pepper")
    };
    let flag = "omitted-protection:old_note";
    let refused = copy(&[]).run().await;
    assert!(
        refused.code == 8 && refused.stderr.contains(flag),
        "{refused}"
    );
    copy(&["--accept", flag]).ok().await;
    let is_masked =
        "SELECT count(*) = 1 FROM orders JOIN member ON buyer = mail WHERE length(buyer) = 64";
    assert_eq!(target.query_bool(is_masked).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mask_detaches_an_inheritance_child_only_with_acceptance() {
    const MASK: &str =
        "table=[{ name = 'note', column = [{ name = 'body', mask = { redact = 'x' } }] }]";
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "detached").await;
    let target = lab.database(Kind::Postgres, "detached_copy").await;
    let schema = "CREATE TABLE note (id int, body text); CREATE TABLE old_note () INHERITS (note)";
    source.exec(&[schema]).await;
    let (copy, flag) = (
        || lab.clone(&source, &target, &["--set", MASK]),
        "changed-results:old_note",
    );
    let refused = copy().run().await;
    assert!(
        refused.code == 8 && refused.stderr.contains(flag),
        "{refused}"
    );
    copy().args(&["--accept", flag]).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_excluded_table_partition_that_appears_during_cdc_stops_the_job() {
    const CREATED: &str = "CREATE TABLE secret PARTITION OF visit FOR VALUES IN (2);
        INSERT INTO visit VALUES (2)";
    const ATTACHED: &str =
        "CREATE TABLE secret (id int PRIMARY KEY); INSERT INTO secret VALUES (2);
        ALTER TABLE visit ATTACH PARTITION secret FOR VALUES IN (2)";
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let schema = "CREATE TABLE visit (id int PRIMARY KEY) PARTITION BY LIST (id);
        CREATE TABLE early PARTITION OF visit FOR VALUES IN (1); INSERT INTO visit VALUES (1)";
    for script in [CREATED, ATTACHED] {
        let source = lab.database(Kind::Postgres, "late").await;
        let target = lab.database(Kind::Sqlite, "late_copy").await;
        source.exec(&[schema]).await;
        let options = ["-x", "secret*"];
        lab.follow_until_synced(&source, &target, &options).await;
        source.exec(&[script]).await;
        for run in [&[][..], &["--resync"]] {
            let stopped = lab.follow(&source, &target, &options).args(run).run().await;
            assert!(
                stopped.code == 8 && stopped.stderr.contains("table partition secret"),
                "{stopped}"
            );
            let is_hidden = "SELECT max(id) = 1 FROM visit";
            assert_eq!(target.query_bool(is_hidden).await, Ok(true));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_backup_needs_a_rule_for_each_new_column_of_a_masked_table() {
    let lab = TestEnv::new(&[Kind::Postgres]).await.expect("available");
    let source = lab.database(Kind::Postgres, "series").await;
    let schema = "CREATE TABLE person (id int PRIMARY KEY, mail text);
        INSERT INTO person VALUES (1, 'secret')";
    source.exec(&[schema]).await;
    let backup = |columns: &str, options: &[&str]| {
        let job = format!(
            "name = 'b'\nsource.url = '{}'\ntarget.url = 'file://{}'\n\
             table = [{{ name = 'person', column = [{{ name = 'mail', drop = true }}{columns}] }}]",
            source.url,
            lab.dir.file("archive")
        );
        let file = lab.dir.file("job.toml");
        std::fs::write(&file, job).expect("written");
        Sterna::new(lab.dir.path(), &["backup", "create", "-f", &file]).args(options)
    };
    backup("", &["--keep-log"]).ok().await;
    let change = "ALTER TABLE person ADD copy text, ADD age int; UPDATE person SET copy = mail";
    source.exec(&[change]).await;
    let incremental = ["--since", "latest"];
    for (columns, options) in [
        ("", &incremental[..]),
        ("", &incremental[..]),
        ("", &[][..]),
        (", { name = 'age' }", &[][..]),
    ] {
        let refused = backup(columns, options).run().await;
        assert!(
            refused.code != 0 && refused.stderr.contains("person.copy"),
            "{refused}"
        );
    }
    let named = ", { name = 'age' }, { name = 'copy', drop = true }";
    backup(named, &["--keep-log"]).ok().await;
    for (change, word) in [
        (
            "ALTER TABLE person RENAME TO former",
            "unknown-effect:former",
        ),
        (
            "CREATE TABLE person (LIKE former INCLUDING ALL)",
            "unknown-effect:former",
        ),
    ] {
        source.exec(&[change]).await;
        let refused = backup(named, &[]).run().await;
        assert!(refused.stderr.contains(word), "{refused}");
        let refused = backup(named, &incremental).run().await;
        assert_ne!(refused.code, 0, "{refused}");
    }
    let mut search = std::process::Command::new("grep");
    let found = search
        .args(["-rq", "secret", &lab.dir.file("archive")])
        .status();
    assert_eq!(found.expect("grep runs").code(), Some(1));
}
