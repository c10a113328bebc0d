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
