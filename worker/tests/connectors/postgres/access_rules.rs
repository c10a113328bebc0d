//! Reads owners and privileges while the application changes the schema.

use connector_base::CatalogReader;
use test_support::processes::sterna_command::short_wait;
use test_support::wait::until;

use super::apply::spec;
use super::support::{database, server};

/// Makes the query that reads the rules wait, after it has taken its snapshot, until `coupon` is gone.
const DELAY: &str = "ALTER FUNCTION pg_catalog.current_database RENAME TO database_name;
    CREATE FUNCTION pg_catalog.current_database() RETURNS name LANGUAGE plpgsql AS $$ BEGIN
    WHILE current_query() ~ 'aclexplode' AND EXISTS (SELECT FROM pg_class WHERE relname = 'coupon') LOOP
    PERFORM pg_sleep(0.01); END LOOP; RETURN database_name(); END $$";

#[tokio::test]
async fn tables_that_change_during_the_query_keep_their_names() {
    let source = database(server(), "rules_race");
    let sql = |sql| server().sql("rules_race", sql);
    sql("CREATE TABLE coupon (id serial); CREATE TABLE \"Order\" (id int)");
    sql(DELAY);
    let deploy = async {
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = 'rules_race' AND \
            wait_event = 'PgSleep'";
        let is_waiting = || async { (sql(waiting) == "1").then_some(()) };
        until("the query to start", short_wait(), is_waiting).await;
        sql("BEGIN; DROP TABLE coupon; ALTER TABLE \"Order\" RENAME TO sale; COMMIT");
    };
    let spec = spec();
    let (rules, ()) = tokio::join!(source.access_rules(&spec), deploy);
    let rules = rules.expect("the rules");
    let of_tables = rules
        .iter()
        .filter_map(|rule| Some((rule.table.as_deref()?, rule.object.as_str())));
    let expected = [
        ("Order", "TABLE public.\"Order\""),
        ("coupon", "TABLE public.coupon"),
        ("coupon", "SEQUENCE public.coupon_id_seq"),
    ];
    assert_eq!(Vec::from_iter(of_tables), expected);
}
