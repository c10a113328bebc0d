//! PostgreSQL in FIPS mode, where `md5()` fails. A replacement of that function stands in for the mode.

use test_support::processes::sterna_command::{TestDir, clone, short_wait};
use test_support::servers::postgres::PgServer;

const SHOP: &str = "
CREATE TABLE item (id int PRIMARY KEY); INSERT INTO item VALUES (1);
SELECT lo_from_bytea(7001, ''), lo_from_bytea(7002, 'abc'), lo_from_bytea(7003, repeat('x', 1 << 21)::bytea)";

const DISABLE_MD5: &str = "SET ROLE bootstrap;
CREATE OR REPLACE FUNCTION pg_catalog.md5(text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS
  $$ BEGIN RAISE 'could not compute MD5 hash' USING ERRCODE = 'XX000'; END $$;
CREATE OR REPLACE FUNCTION pg_catalog.md5(bytea) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS
  $$ BEGIN RAISE 'could not compute MD5 hash' USING ERRCODE = 'XX000'; END $$";

const CONTENTS: &str = "TABLE item ORDER BY 1;
    SELECT oid, sha256(lo_get(oid)) FROM pg_largeobject_metadata ORDER BY 1";

/// Only the source lacks the function, so the client's digests must equal the server's.
#[tokio::test(flavor = "multi_thread")]
async fn cdc_and_large_objects_work_without_md5() {
    let server = PgServer::start(&[]);
    server.create("shop");
    server.create("copy");
    server.sql("shop", SHOP);
    server.sql("shop", DISABLE_MD5);
    let (dir, source, target) = (TestDir::new(), server.url("shop"), server.url("copy"));
    let command = || clone(&dir, &source, &target).args(&["--follow", "--progress", "plain"]);
    let mut following = command().spawn();
    following.wait_output("in sync", short_wait()).await;
    server.sql("shop", "INSERT INTO item VALUES (2)");
    following.signal("INT");
    following.finish(short_wait()).await;
    command().args(&["--complete"]).ok().await;
    assert_eq!(server.sql("copy", CONTENTS), server.sql("shop", CONTENTS));
}
