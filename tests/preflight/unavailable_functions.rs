//! Jobs run on PostgreSQL servers that revoke or do not support optional system functions, and a
//! standby's own primary is still refused as its target.

use test_support::processes::sterna_command::{CommandOutput, TestDir, clone};
use test_support::servers::postgres::PgServer;

use crate::cutover::fixture::CutoverFixture;

/// Makes `pg_stat_wal_receiver` fail as on Amazon Aurora, and revokes other optional functions.
const RESTRICTIONS: &str = "
SET allow_system_table_mods = on;
CREATE FUNCTION pg_catalog.unsupported() RETURNS int LANGUAGE plpgsql
  AS 'BEGIN RAISE feature_not_supported; END';
DROP VIEW pg_stat_wal_receiver;
CREATE VIEW pg_catalog.pg_stat_wal_receiver AS SELECT unsupported() AS received_tli;
GRANT SELECT ON pg_stat_wal_receiver TO PUBLIC;
REVOKE EXECUTE ON FUNCTION pg_control_checkpoint, pg_control_recovery, pg_walfile_name,
  pg_database_size(name) FROM PUBLIC";

async fn overwrite(source: &PgServer, target: &PgServer) -> CommandOutput {
    clone(&TestDir::new(), &source.url("shop"), &target.url("shop"))
        .args(&["--target-mode", "recreate"])
        .run()
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_do_not_depend_on_optional_functions() {
    let [primary, target] = [(); 2].map(|()| {
        let server = PgServer::start(&[]);
        server.create("shop");
        server.sql("shop", RESTRICTIONS);
        server
    });
    primary.sql(
        "shop",
        "CREATE TABLE item (id int PRIMARY KEY); INSERT INTO item VALUES (1)",
    );
    let standby = primary.standby();
    overwrite(&standby, &target).await.expect_ok();
    assert_eq!(target.sql("shop", "TABLE item; DROP TABLE item"), "1");
    let refused = overwrite(&standby, &primary).await;
    assert!(refused.stderr.contains("ST3008"), "{refused}");

    for server in [&primary, &target] {
        server.sql(
            "shop",
            "REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC",
        );
    }
    let refused = overwrite(&standby, &primary).await;
    assert!(
        refused.code != 0 && refused.stderr.contains("pg_control_system"),
        "{refused}"
    );
    let urls = (primary.url("shop"), target.url("shop"));
    let job = CutoverFixture::start(TestDir::new(), &urls.0, &urls.1, "", &[]).await;
    primary.sql("shop", "INSERT INTO item VALUES (2)");
    job.switch("cutover").await;
    job.complete().await;
    assert_eq!(target.sql("shop", "SELECT count(*) FROM item"), "2");
}
