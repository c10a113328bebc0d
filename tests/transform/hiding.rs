//! Masks, filters and exclusions reach every table that holds the same data, or the job is refused.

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
    for (excluded, remedy) in [
        ("early", "row filter"),
        ("customer", "exclude this table too"),
    ] {
        let refused = lab.clone(&source, &target, &["-x", excluded]).run().await;
        assert!(
            refused.code == 8 && refused.stderr.contains(remedy),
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
