//! Tests of partition transactions that are specific to MySQL and MariaDB: duplicate key errors and
//! the location of the metadata tables.

use common::base::error_code::ErrorClass;
use common::base::id::{JobUid, TaskNo};
use common::plan::{LoadSummary, TablePlan};
use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;
use common::row::batch::RowBatch;
use common::spec::job::{Endpoint, SecretRef};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{
    BulkLoader, CatalogReader, RecoveryOutcome, ResolveRequest, Role, TargetWriter,
};
use connector_mysql::MysqlConnector;
use secrecy::SecretString;
use test_support::servers::mysql9::Mysql9;

use crate::mysql::support::{
    create_pair_at, ddl_work, load, new_job_id, plan, query_at, run_at, run_ddl, shared_port, spec,
    txn,
};

/// Returns the ports of the shared MariaDB server and, if available, the shared MySQL server.
pub fn shared_ports() -> Vec<u16> {
    let mysql = Mysql9::shared().map(|server| server.port);
    [shared_port()].into_iter().chain(mysql).collect()
}

pub struct MysqlLoadFixture {
    port: u16,
    pub name: &'static str,
    pub job: JobUid,
    pub source: MysqlConnector,
    pub target: MysqlConnector,
    pub plan: TablePlan,
}

impl MysqlLoadFixture {
    pub async fn new(port: u16, name: &'static str) -> MysqlLoadFixture {
        let (source, target) = create_pair_at(port, name).await;
        run_at(
            port,
            &format!("{name}_s"),
            &[
                "CREATE TABLE t (id INT PRIMARY KEY, c VARCHAR(20))",
                "INSERT INTO t WITH RECURSIVE s AS (SELECT 1 AS seq UNION ALL SELECT seq + 1 FROM \
                 s WHERE seq < 1000) SELECT seq, CONCAT('row ', seq) FROM s",
            ],
        )
        .await;
        let (job, plan) = (new_job_id(), plan(&source, "t").await);
        let tables = [plan.clone()];
        run_ddl(&target, ddl_work(&job, 0, 1, TaskKind::Create, &tables)).await;
        MysqlLoadFixture {
            port,
            name,
            job,
            source,
            target,
            plan,
        }
    }

    pub async fn writer(&self, epoch: u32) -> Box<dyn TargetWriter> {
        let txn = txn(&self.job, 0, epoch);
        let writer = self.target.writer(txn, self.plan.clone());
        writer.await.expect("opened")
    }

    /// Returns a writer that has loaded all rows but has not prepared its transaction.
    pub async fn loaded_writer(&self, epoch: u32) -> (Box<dyn TargetWriter>, LoadSummary) {
        let mut writer = self.writer(epoch).await;
        let outcome = writer.begin(None).await.expect("begun");
        assert_eq!(outcome, RecoveryOutcome::Absent);
        let loaded = load(&self.source, &self.plan, writer.as_mut()).await;
        (writer, loaded)
    }

    pub async fn row_count(&self) -> String {
        query_at(
            self.port,
            &format!("{}_t", self.name),
            "SELECT COUNT(*) FROM t",
        )
        .await
    }
}

#[tokio::test]
async fn a_duplicate_key_is_an_error() {
    for port in shared_ports() {
        let case = MysqlLoadFixture::new(port, "tp_duplicate").await;
        let (mut writer, _) = case.loaded_writer(1).await;
        let mut batch = RowBatch::new(2);
        batch.push(b"7");
        batch.push_null();
        let error = writer.load(batch).await.expect_err("7 is there");
        assert_eq!(error.class, ErrorClass::Permanent);
        assert!(error.failure.what.contains("Duplicate"), "{error}");
        writer.rollback().await.expect("rolled back");
        assert_eq!(case.row_count().await, "0");
    }
}

#[tokio::test]
async fn metadata_tables_fall_back_to_the_target_database() {
    for port in shared_ports() {
        let (source, _) = create_pair_at(port, "tp_beside").await;
        run_at(
            port,
            "tp_beside_s",
            &[
                "CREATE TABLE t (id INT PRIMARY KEY)",
                "INSERT INTO t VALUES (1), (2)",
                "DROP USER IF EXISTS 'humble'@'%'",
                "CREATE USER 'humble'@'%' IDENTIFIED BY 'pw'",
                "GRANT ALL ON tp_beside_t.* TO 'humble'@'%'",
                // MariaDB requires no privilege to list prepared transactions.
                "/*!80000 GRANT XA_RECOVER_ADMIN ON *.* TO 'humble'@'%' */ /*M! SELECT 1 */",
            ],
        )
        .await;
        let mut secrets = Secrets::default();
        secrets.insert("target", SecretString::from("pw"));
        let url = format!("mysql://humble@127.0.0.1:{port}/tp_beside_t");
        let endpoint = Endpoint {
            url,
            password: Some(SecretRef::Session("target".into())),
        };
        let target = MysqlConnector::new(&endpoint, &secrets).expect("valid");
        target
            .inspect(Role::Target, &spec())
            .await
            .expect("a usable target");
        let (job, plan) = (new_job_id(), plan(&source, "t").await);
        let case = MysqlLoadFixture {
            port,
            name: "tp_beside",
            job,
            source,
            target,
            plan,
        };
        let tables = [case.plan.clone()];
        let create = ddl_work(&case.job, 0, 1, TaskKind::Create, &tables);
        run_ddl(&case.target, create).await;
        let (mut writer, loaded) = case.loaded_writer(1).await;
        writer.prepare(loaded).await.expect("prepared");
        drop(writer);
        let mut next = case.writer(2).await;
        let outcome = next.begin(Some(Epoch(1))).await.expect("begun");
        assert_eq!(outcome, RecoveryOutcome::Committed(Epoch(1)));
        let count_sql = "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = \
                 'tp_beside_t' AND table_name LIKE 'sterna%'";
        assert_eq!(query_at(port, "", count_sql).await, "3");
        let end = ResolveRequest {
            job: case.job.clone(),
            task: TaskNo(9),
            epoch: Epoch(1),
            units: Vec::new(),
            drop_bookkeeping: true,
            completes: false,
            partitions: 0,
        };
        assert_eq!(case.target.resolve(end).await.expect("resolved"), (0, 0));
        assert_eq!(query_at(port, "", count_sql).await, "0");
        assert_eq!(case.row_count().await, "2");
    }
}
