//! Tests of recovery when an administrator revokes access or kills a load, and when session IDs are
//! reused.

use common::base::error_code::{Code, ErrorClass};
use common::spec::job::{Endpoint, SecretRef};
use connector_base::RecoveryOutcome;
use connector_base::shared::connection::secrets::Secrets;
use connector_mysql::MysqlConnector;
use mysql_async::prelude::Queryable;
use secrecy::SecretString;

use super::two_phase_commit::{MysqlLoadFixture, shared_ports};
use crate::mysql::support::run_at;

/// A session ID recorded before a server restart must not be killed, because it may now belong to
/// an unrelated session.
#[tokio::test]
async fn session_id_from_before_a_restart_is_not_killed() {
    for port in shared_ports() {
        let case = MysqlLoadFixture::new(port, "rc_life").await;
        let (mut bystander, loaded) = case.loaded_writer(1).await;
        let record = format!(
            "UPDATE sterna.fence SET session_start = session_start - 1 WHERE job = '{}'",
            case.job
        );
        run_at(port, "", &[&record]).await;
        let mut other = case.writer(2).await;
        assert_eq!(
            other.begin(None).await.expect("begun"),
            RecoveryOutcome::Absent
        );
        let error = bystander.prepare(loaded).await.expect_err("fenced");
        assert_eq!(error.class, ErrorClass::Fenced, "not killed: {error}");
        bystander.rollback().await.expect("rolled back");
    }
}

/// Creates an account other than root and makes the fixture's target connector use it.
async fn as_user(port: u16, case: &mut MysqlLoadFixture, user: &str) {
    let drop = format!("DROP USER IF EXISTS '{user}'@'%'");
    let create = format!("CREATE USER '{user}'@'%' IDENTIFIED BY 'pw'");
    let grant = format!("GRANT ALL ON *.* TO '{user}'@'%'");
    run_at(port, "", &[&drop, &create, &grant]).await;
    let mut secrets = Secrets::default();
    secrets.insert("target", SecretString::from("pw"));
    let endpoint = Endpoint {
        url: format!("mysql://{user}@127.0.0.1:{port}/{}_t", case.name),
        password: Some(SecretRef::Session("target".into())),
    };
    case.target = MysqlConnector::new(&endpoint, &secrets).expect("valid");
}

/// Account changes during a job cause specific permanent or transient errors. Once they are undone,
/// the next owner continues.
#[tokio::test]
async fn revoked_access_is_reported_and_recoverable() {
    for port in shared_ports() {
        let mut case = MysqlLoadFixture::new(port, "rc_rights").await;
        as_user(port, &mut case, "rights").await;
        for (take, give, class, code) in [
            (
                "ALTER USER 'rights'@'%' IDENTIFIED BY 'other'",
                "ALTER USER 'rights'@'%' IDENTIFIED BY 'pw'",
                ErrorClass::Permanent,
                Code::AccessDenied,
            ),
            (
                "ALTER USER 'rights'@'%' ACCOUNT LOCK",
                "ALTER USER 'rights'@'%' ACCOUNT UNLOCK",
                ErrorClass::Permanent,
                Code::AccessDenied,
            ),
            (
                "REVOKE ALL PRIVILEGES, GRANT OPTION FROM 'rights'@'%'",
                "GRANT ALL ON *.* TO 'rights'@'%'",
                ErrorClass::Permanent,
                Code::Privileges,
            ),
            (
                "ALTER USER 'rights'@'%' WITH MAX_CONNECTIONS_PER_HOUR 1",
                "ALTER USER 'rights'@'%' WITH MAX_CONNECTIONS_PER_HOUR 0",
                ErrorClass::Transient,
                Code::Unreachable,
            ),
        ] {
            run_at(port, "", &[take]).await;
            let mut denied = case.writer(1).await;
            if class == ErrorClass::Transient {
                // Use up the one connection allowed per hour.
                drop(denied.begin(None).await);
                denied = case.writer(1).await;
            }
            let error = denied.begin(None).await.expect_err(take);
            assert_eq!((error.class, error.failure.code), (class, code), "{error}");
            assert!(!error.to_string().contains("pw"), "{error}");
            run_at(port, "", &[give]).await;
        }
        let (mut writer, loaded) = case.loaded_writer(2).await;
        writer.prepare(loaded).await.expect("prepared");
        writer.commit().await.expect("committed");
        assert_eq!(case.row_count().await, "1000");
    }
}

/// A load that the server aborts, because of a deadlock or an administrator's KILL, is a transient
/// failure.
#[tokio::test]
async fn killed_load_can_be_retried() {
    for port in shared_ports() {
        let case = MysqlLoadFixture::new(port, "rc_killed").await;
        let (mut writer, _) = case.loaded_writer(1).await;
        // The load blocks on this row lock and is killed while waiting.
        let mut rival = crate::mysql::support::connect_at(port, "rc_killed_t").await;
        for sql in ["BEGIN", "INSERT INTO t VALUES (5000, 'rival')"] {
            rival.query_drop(sql).await.expect(sql);
        }
        let mut batch = common::row::batch::RowBatch::new(2);
        batch.push(b"5000");
        batch.push_null();
        // If the KILL is too late, the lock wait times out, which has the same effect.
        let loaded = tokio::select! {
            loaded = writer.load(batch) => loaded,
            () = kill_loads(&mut rival) => unreachable!("the kill loop never returns"),
        };
        let error = loaded.expect_err("the load was killed");
        assert_eq!(error.class, ErrorClass::Transient, "{error}");
        assert_eq!(error.failure.code, Code::TargetRejected, "{error}");
        drop(rival);
        writer.rollback().await.expect("rolled back");
        let (mut next, loaded) = case.loaded_writer(2).await;
        next.prepare(loaded).await.expect("prepared");
        next.commit().await.expect("committed");
        assert_eq!(case.row_count().await, "1000");
    }
}

/// Kills every statement that loads into `rc_killed_t`, until the future is dropped.
async fn kill_loads(rival: &mut mysql_async::Conn) {
    let find = "SELECT CONCAT('KILL QUERY ', id) FROM information_schema.processlist WHERE info LIKE \
                'LOAD DATA%rc_killed_t%' OR info LIKE 'INSERT INTO %rc_killed_t%'";
    loop {
        // MySQL fails this query while another test runs a statement with four-byte characters.
        let kill: Option<String> = rival.query_first(find).await.unwrap_or_default();
        if let Some(kill) = kill {
            rival.query_drop(&kill).await.expect("killed");
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}
