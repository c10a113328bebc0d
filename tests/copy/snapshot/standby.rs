//! A copy does not damage a PostgreSQL standby that exports incomplete snapshots, as releases before
//! 15.20 and 18.7 do. `STERNA_TEST_POSTGRES_BIN` selects such a release.

use test_support::processes::fault_hold::FaultHold;
use test_support::processes::sterna_command::{TestDir, clone, short_wait};
use test_support::servers::postgres::PgServer;
use test_support::wait::until;

/// Leaves row 0 in an open transaction with more subtransactions than a snapshot can list.
const SHOP: &str = "
CREATE TABLE item (id int PRIMARY KEY); CREATE TABLE attempt (n int);
BEGIN;
INSERT INTO item VALUES (0);
DO 'BEGIN FOR n IN 1..100 LOOP
  BEGIN INSERT INTO attempt VALUES (n); EXCEPTION WHEN unique_violation THEN END;
END LOOP; END';
PREPARE TRANSACTION 'open';
INSERT INTO item SELECT generate_series(1, 1000)";

#[tokio::test(flavor = "multi_thread")]
async fn rows_of_an_open_transaction_survive_on_the_standby() {
    let mut primaries = vec![PgServer::start(&[])];
    let newer = std::env::var_os("STERNA_TEST_POSTGRES_18");
    primaries.extend(newer.map(|bin| PgServer::start_with_binaries(bin.as_ref())));
    for primary in primaries {
        primary.create("shop");
        primary.create("copy");
        let standby = primary.standby();
        let replay = async |sql: &str| {
            let lsn = primary.sql("shop", &format!("{sql}; SELECT pg_current_wal_flush_lsn()"));
            let is_replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{lsn}'");
            until("the standby to catch up", short_wait(), || async {
                (standby.sql("shop", &is_replayed) == "t").then_some(())
            })
            .await;
        };
        replay(SHOP).await;
        let (dir, hold) = (TestDir::new(), FaultHold::new());
        let copy = clone(&dir, &standby.url("shop"), &primary.url("copy"));
        let copy = copy.env("STERNA_FAULT", &hold.at_each("worker-after-commit"));
        let mut job = copy.env("STERNA_LOG", "warn").spawn();
        job.wait_output("fault point stalls", short_wait()).await;
        // A lock on a table that is not being read would delay the replay of DDL.
        let locks = "SELECT count(*) FROM pg_locks WHERE relation = 'item'::regclass";
        until("the table to be unlocked", short_wait(), || async {
            (standby.sql("shop", locks) == "0").then_some(())
        })
        .await;
        hold.release();
        job.finish(short_wait()).await.expect_ok();
        replay("COMMIT PREPARED 'open'").await;
        let count = "SELECT count(*) FROM item";
        assert_eq!(primary.sql("copy", count), "1000");
        assert_eq!(standby.sql("shop", count), "1001");
    }
}
