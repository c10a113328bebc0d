//! Tests of recovery when an administrator removes metadata, revokes privileges or cancels a
//! statement while a partition is loading.

use common::base::error_code::{Code, ErrorClass};
use common::plan::LoadSummary;

use super::two_phase_commit::PostgresLoadFixture;
use crate::postgres::support::{connector, load_error, server};

/// Removing a job's metadata causes a specific, permanent error, even for the current owner.
#[tokio::test]
async fn missing_metadata_is_a_permanent_error() {
    let case = PostgresLoadFixture::new(server(), "rc_gone");
    for (statement, epoch) in [
        ("DELETE FROM sterna.fence", 1),
        ("DROP TABLE sterna.fence, sterna.ledger", 2),
    ] {
        if epoch == 2 {
            crate::postgres::support::create_metadata(case.server, &case.name, &case.job);
        }
        let (mut writer, loaded) = case.loaded_writer(epoch).await;
        case.server.sql(&case.name, statement);
        let error = writer.prepare(loaded).await.expect_err("no fence");
        assert_eq!(error.class, ErrorClass::Permanent, "{error}");
        assert_eq!(error.failure.code, Code::TargetRejected);
        assert!(error.failure.what.contains("job's metadata"), "{error}");
        writer.rollback().await.expect("rolled back");
        let mut next = case.writer(9).await;
        let error = next.begin(None).await.expect_err("no fence");
        assert_eq!(error.class, ErrorClass::Permanent, "{error}");
        assert_eq!(case.row_count(), "0");
    }
}

/// Role changes during a job cause specific permanent or transient errors. Once they are undone,
/// the next owner continues.
#[tokio::test]
async fn revoked_access_is_reported_and_recoverable() {
    let mut case = PostgresLoadFixture::new(server(), "rc_rights");
    let (server, name) = (case.server, case.name.clone());
    server.sql(
        &name,
        "CREATE ROLE rights LOGIN; GRANT ALL ON TABLE t TO rights;
         GRANT ALL ON SCHEMA sterna TO rights; GRANT ALL ON ALL TABLES IN SCHEMA sterna TO rights",
    );
    case.target = connector(&format!(
        "postgres://rights@127.0.0.1:{}/{name}",
        server.port
    ));
    let mut epoch = 0;
    for (take, give, class, code) in [
        (
            "ALTER ROLE rights NOLOGIN",
            "ALTER ROLE rights LOGIN",
            ErrorClass::Permanent,
            Code::AccessDenied,
        ),
        (
            "ALTER ROLE rights CONNECTION LIMIT 0",
            "ALTER ROLE rights CONNECTION LIMIT -1",
            ErrorClass::Transient,
            Code::Unreachable,
        ),
        (
            "REVOKE UPDATE ON sterna.fence FROM rights",
            "GRANT UPDATE ON sterna.fence TO rights",
            ErrorClass::Permanent,
            Code::TargetRejected,
        ),
        (
            "REVOKE INSERT ON t FROM rights",
            "GRANT INSERT ON t TO rights",
            ErrorClass::Permanent,
            Code::Privileges,
        ),
    ] {
        epoch += 1;
        server.sql(&name, take);
        let mut denied = case.writer(epoch).await;
        let error = match denied.begin(None).await {
            Ok(_) => {
                let mut batch = common::row::batch::RowBatch::new(2);
                batch.push(b"5000");
                batch.push_null();
                load_error(denied.as_mut(), batch, LoadSummary::default()).await
            }
            Err(error) => error,
        };
        assert_eq!((error.class, error.failure.code), (class, code), "{error}");
        server.sql(&name, give);
        denied.rollback().await.expect("rollback should succeed");
    }
    case.copy_and_commit(epoch + 1).await;
    assert_eq!(case.row_count(), "1000");
}

/// If a load is canceled or times out while waiting for a lock, its transaction is rolled back and
/// can be retried.
#[tokio::test]
async fn canceled_load_can_be_retried() {
    let case = PostgresLoadFixture::new(server(), "rc_cancel");
    let (server, name) = (case.server, case.name.clone());
    for (epoch, cancel) in [(1, true), (2, false)] {
        let mut writer = case.writer(epoch).await;
        writer.begin(None).await.expect("begun");
        let lock = std::thread::spawn({
            let (name, cancel) = (name.clone(), cancel);
            move || {
                let cancel = if cancel {
                    "DO $$ BEGIN LOOP PERFORM pg_sleep(0.01);
                           PERFORM pg_stat_clear_snapshot();
                           EXIT WHEN (SELECT bool_or(pg_cancel_backend(pid)) FROM pg_stat_activity
                             WHERE datname = current_database() AND wait_event_type = 'Lock');
                         END LOOP; END $$;"
                } else {
                    // Hold the lock until the session is terminated below.
                    "SELECT pg_sleep(600);"
                };
                let script =
                    format!("BEGIN; LOCK TABLE t; SELECT pg_advisory_lock(1); {cancel} COMMIT");
                server.try_sql(&name, &script)
            }
        });
        let holder = "FROM pg_locks l JOIN pg_database d ON d.oid = l.database WHERE l.locktype = 'advisory' \
                      AND d.datname = current_database() AND (l.classid, l.objid) = (0, 1) AND l.granted";
        while server.sql(&name, &format!("SELECT count(*) {holder}")) == "0" {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        let mut batch = common::row::batch::RowBatch::new(2);
        batch.push(b"5000");
        batch.push_null();
        let error = load_error(writer.as_mut(), batch, LoadSummary::default()).await;
        assert_eq!(error.class, ErrorClass::Transient, "{error}");
        assert_eq!(error.failure.code, Code::TargetRejected, "{error}");
        // Wait for the backend to exit, because the next iteration checks for the same lock.
        let end = format!("SELECT pg_terminate_backend(l.pid, 60000) {holder}");
        server.sql(&name, &end);
        let _ = lock.join().expect("unlocked");
        writer.rollback().await.expect("rolled back");
    }
    case.copy_and_commit(3).await;
    assert_eq!(case.row_count(), "1000");
}
