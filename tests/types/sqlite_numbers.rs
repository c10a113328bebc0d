//! Numbers compare and sort as numbers in an SQLite target, or stop the job.

use test_support::test_env::{Kind, TestEnv};

use crate::verify::assertions::assert_verifies_equal;

#[tokio::test(flavor = "multi_thread")]
async fn numeric_and_money_sort_as_numbers() {
    let kinds = [Kind::Postgres, Kind::Sqlite];
    let lab = TestEnv::new(&kinds).await.expect("available");
    let source = lab.database(Kind::Postgres, "src").await;
    source
        .exec(&[
            "CREATE TABLE item (id int PRIMARY KEY, price numeric, paid money)",
            "INSERT INTO item VALUES (1, '-Infinity', -1), (2, 9.00, 9), (3, 10.50, 10.5),
               (4, 9007199254740993.00, 100), (5, 'Infinity', 200), (6, 'NaN', 1000)",
        ])
        .await;
    let target = lab.database(Kind::Sqlite, "tgt").await;
    lab.copy(&source, &target, &[]).await;
    assert_verifies_equal(&lab, &source, &target, &[]).await;
    let is_ordered = "SELECT count(*) = 15 FROM item a, item b \
                      WHERE a.id < b.id AND a.price < b.price AND a.paid < b.paid";
    assert_eq!(target.query_bool(is_ordered).await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn long_numbers_stop_a_copy_but_earlier_files_verify() {
    let kinds = [Kind::Mariadb, Kind::Sqlite];
    let lab = TestEnv::new(&kinds).await.expect("available");
    let source = lab.database(Kind::Mariadb, "src").await;
    source
        .exec(&[
            "CREATE TABLE ledger (id int PRIMARY KEY, amount decimal(20,8), rate decimal(30,20))",
            "INSERT INTO ledger VALUES (1, -1234567890.12345678, 1.00000000000000000001)",
            "CREATE TABLE hash (id int PRIMARY KEY, n bigint unsigned)",
            "INSERT INTO hash VALUES (1, 18446744073709551615)",
        ])
        .await;
    let accept = "--accept=number-range:*";
    for (option, column) in [("-xhash", "ledger.amount"), (accept, "hash.n")] {
        let target = lab.database(Kind::Sqlite, "refused").await;
        let refused = lab.clone(&source, &target, &[option]).run().await;
        assert!(
            refused.code != 0 && refused.stderr.contains(column),
            "{refused}"
        );
    }
    let rounded = lab.database(Kind::Sqlite, "rounded").await;
    lab.copy(&source, &rounded, &["-xhash", accept]).await;
    assert_verifies_equal(&lab, &source, &rounded, &["-xhash", accept]).await;
    let is_negative = "SELECT amount < 0 AND rate = 1 FROM ledger";
    assert_eq!(rounded.query_bool(is_negative).await, Ok(true));

    // The file as Sterna 0.2 wrote it.
    let earlier = lab.database(Kind::Sqlite, "earlier").await;
    earlier
        .exec(&[
            "CREATE TABLE ledger (id INTEGER NOT NULL PRIMARY KEY, amount DECIMAL(20,8),
               rate DECIMAL_TEXT(30,20))",
            "INSERT INTO ledger VALUES (1, CAST('-1234567890.12345678' AS BLOB),
               '1.00000000000000000001')",
            "CREATE TABLE hash (id INTEGER NOT NULL PRIMARY KEY, n DECIMAL(20,0))",
            "INSERT INTO hash VALUES (1, CAST('18446744073709551615' AS BLOB))",
        ])
        .await;
    assert_verifies_equal(&lab, &source, &earlier, &["--rows-only"]).await;
}
