//! The accounts that all end-to-end tests use are restricted and protected by a password.

use test_support::test_env::{Kind, TestEnv};

#[tokio::test(flavor = "multi_thread")]
async fn commands_use_password_accounts_unless_a_test_opts_out() {
    for kind in [Kind::Postgres, Kind::Mariadb, Kind::Mysql9] {
        let Some(lab) = TestEnv::new(&[kind]).await else {
            continue;
        };
        let source = lab.database(kind, "accounts").await;
        let target = lab.database(kind, "accounts_copy").await;
        source
            .exec(&[
                "CREATE TABLE t (id int PRIMARY KEY)",
                "INSERT INTO t VALUES (1)",
            ])
            .await;
        for variable in ["STERNA_SOURCE_PASSWORD", "STERNA_TARGET_PASSWORD"] {
            let refused = lab
                .clone(&source, &target, &[])
                .env(variable, "wrong")
                .run()
                .await;
            assert_eq!(refused.code, 4, "{kind:?}: {refused}");
        }
        lab.copy(&source, &target, &[]).await;
        if kind == Kind::Postgres {
            let by_superuser = "SELECT rolsuper FROM pg_roles r JOIN pg_class ON relowner = r.oid WHERE relname = 't'";
            assert_eq!(target.query_bool(by_superuser).await, Ok(false));
            let again = lab.clone(&source, &target, &["--target-mode", "recreate"]);
            again.superuser("tests the opt-out").ok().await;
            assert_eq!(target.query_bool(by_superuser).await, Ok(true));
        }
    }
}
