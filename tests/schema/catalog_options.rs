//! PostgreSQL options that a user can set are copied and compared, and internal ones are not.

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::servers::postgres::PgServer;

use crate::cutover::fixture::CutoverFixture;

/// Ten tables with options of every kind. The UPDATE imitates 15.20 on earlier releases.
const SHOP: &str = r"
SELECT format('CREATE TABLE t%s (id int PRIMARY KEY WITH (fillfactor = 60), v text)
  WITH (fillfactor = 70, toast.autovacuum_enabled = false)', n) FROM generate_series(0, 9) n \gexec
ALTER TABLE t0 ALTER v SET (n_distinct = 7), ADD CONSTRAINT one_v EXCLUDE (lower(v) WITH =);
ALTER INDEX one_v ALTER 1 SET STATISTICS 50;
CREATE VIEW guarded WITH (security_barrier) AS TABLE t0;
CREATE MATERIALIZED VIEW report WITH (toast.autovacuum_enabled = false) AS TABLE t0;
ALTER MATERIALIZED VIEW report ALTER v SET (n_distinct = 7), ALTER v SET STATISTICS 55,
  ALTER v SET STORAGE MAIN, ALTER v SET COMPRESSION pglz;
CREATE INDEX report_v ON report (lower(v));
ALTER INDEX report_v ALTER 1 SET STATISTICS 60;
UPDATE pg_attribute SET attoptions = attoptions || '{pg_attver=8}'
  WHERE attrelid = 't0'::regclass AND attnum > 0 AND concat(attoptions) !~ 'pg_attver'";

const USER_OPTIONS: &str = "
SELECT c.relname, c.reloptions, t.reloptions, attname, attstattarget, 'n_distinct=7' = ANY (attoptions),
  attstorage, attcompression
FROM pg_class c JOIN pg_attribute ON attrelid = c.oid LEFT JOIN pg_class t ON t.oid = c.reltoastrelid
WHERE (c.relname, attnum) IN (('t0', 2), ('t0_pkey', 1), ('one_v', 1), ('guarded', 1), ('report', 2),
  ('report_v', 1)) ORDER BY 1";

#[tokio::test(flavor = "multi_thread")]
async fn only_user_options_count_for_verification_and_cutover() {
    let server = PgServer::start(&[]);
    server.create("shop");
    server.create("copy");
    server.sql("shop", SHOP);
    let (source, target) = (server.url("shop"), server.url("copy"));
    let job = CutoverFixture::start(TestDir::new(), &source, &target, "", &[]).await;
    job.run(&["verify"]).await.expect_ok();
    job.switch("cutover").await;
    job.complete().await;
    assert_eq!(
        server.sql("shop", USER_OPTIONS),
        server.sql("copy", USER_OPTIONS)
    );

    server.sql("copy", "GRANT pg_read_all_data TO job_target");
    let verify = async || {
        let dir = TestDir::new();
        let args = [
            "verify",
            &source,
            &target,
            "--state-dir",
            &dir.file("state"),
        ];
        Sterna::new(dir.path(), &args).run().await
    };
    verify().await.expect_ok();
    server.sql("copy", "ALTER TABLE t0 ALTER v SET (n_distinct = 8)");
    assert_eq!(verify().await.code, 10);
}
