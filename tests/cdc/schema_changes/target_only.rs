//! A reload keeps what exists only on the target, or fails before it loses any of it.

use test_support::test_env::{Database, Kind};
use test_support::wait;

use crate::cdc::fixture::{CdcFixture, CdcSetup, JOB, WAIT_TIMEOUT};
use crate::faults::fixture::server_control::query_strings;
use crate::faults::fixture::server_pool::Engine;

fn additions(kind: Kind) -> Vec<&'static str> {
    let mut statements = vec!["CREATE UNIQUE INDEX dba_index ON item (code DESC, id)"];
    if kind != Kind::Sqlite {
        statements.push("ALTER TABLE item ADD CHECK (code < 100)");
    }
    statements.extend(match kind {
        Kind::Sqlite => vec![],
        Kind::Postgres => vec![
            "ALTER TABLE item ADD CONSTRAINT dba_key FOREIGN KEY (code) REFERENCES maker NOT VALID",
            "ALTER TABLE item ADD CONSTRAINT dba_unique UNIQUE (code), ADD CHECK (id > 5) NOT VALID",
            "ALTER TABLE item REPLICA IDENTITY USING INDEX dba_index, CLUSTER ON dba_index",
            "ALTER TABLE item SET (fillfactor = 70)",
            "CREATE INDEX dba_hash ON item USING hash ((code + 1)) WHERE id > 0",
            "CREATE RULE dba_rule AS ON DELETE TO item DO NOTIFY items",
            "ALTER TABLE item DISABLE RULE dba_rule",
            "CREATE STATISTICS dba_statistics ON id, code FROM item",
            "CREATE PUBLICATION warehouse FOR TABLE item (id, code) WHERE (code > 0)",
            "DO $$ BEGIN EXECUTE (SELECT format('ALTER PUBLICATION warehouse OWNER TO %1$s; ALTER \
             STATISTICS dba_statistics OWNER TO %1$s', relowner::regrole) FROM pg_class WHERE oid = \
             'item'::regclass); END $$",
        ],
        _ => vec!["ALTER TABLE item ADD CONSTRAINT dba_key FOREIGN KEY (code) REFERENCES maker (id)"],
    });
    statements
}

async fn definition(target: &Database) -> Vec<String> {
    let sql = match target.kind {
        Kind::Sqlite => "SELECT sql FROM sqlite_master WHERE name = 'dba_index'",
        Kind::Postgres => {
            "SELECT concat(pg_get_indexdef(indexrelid), indisreplident, indisclustered) FROM pg_index \
             WHERE indrelid = 'item'::regclass UNION ALL SELECT concat(conname, pg_get_constraintdef(oid)) \
             FROM pg_constraint WHERE conrelid = 'item'::regclass UNION ALL SELECT concat(reloptions) FROM \
             pg_class WHERE oid = 'item'::regclass UNION ALL SELECT concat(rulename, ev_enabled) FROM \
             pg_rewrite WHERE ev_class = 'item'::regclass UNION ALL SELECT pg_get_statisticsobjdef(oid) \
             FROM pg_statistic_ext UNION ALL SELECT t::text FROM pg_publication_tables t ORDER BY 1"
        }
        _ => {
            "SELECT concat(constraint_type, constraint_name) FROM information_schema.table_constraints \
             WHERE table_schema = database() AND table_name = 'item' UNION ALL SELECT \
             concat(unique_constraint_schema, referenced_table_name) FROM \
             information_schema.referential_constraints WHERE constraint_schema = database() ORDER BY 1"
        }
    };
    query_strings(target, sql).await
}

async fn assert_reload_is_refused(fixture: &CdcFixture) {
    fixture.reload(&["item"]).await;
    let refusal = wait::until("the reload to fail", WAIT_TIMEOUT, || async {
        let mut events = fixture.cluster.events(JOB).await.into_iter();
        events.find(|event| event["event"] == "not_reloaded")
    })
    .await;
    assert!(refusal.to_string().contains("dba_note"), "{refusal:#}");
}

async fn reload_keeps_additions(from: Engine, to: Engine) {
    let setup = CdcSetup::new(from, to).setup_sql(|_| {
        vec![
            "CREATE TABLE maker (id int PRIMARY KEY)",
            "CREATE TABLE item (id int PRIMARY KEY, code int NOT NULL, n int CHECK (n > 0))",
            "INSERT INTO maker VALUES (1)",
            "INSERT INTO item VALUES (1, 1, 1)",
        ]
    });
    let Some(fixture) = setup.start_idle().await else {
        return;
    };
    let target = &fixture.target;
    target.exec(&additions(target.kind)).await;
    let before = definition(target).await;
    fixture.reload(&["item", "maker"]).await;
    fixture.until_reloaded().await;
    assert_eq!(definition(target).await, before);

    target
        .exec(&["ALTER TABLE item ADD dba_note varchar(9) DEFAULT 'kept'"])
        .await;
    assert_reload_is_refused(&fixture).await;
    assert_eq!(
        query_strings(target, "SELECT dba_note FROM item").await,
        ["kept"]
    );
    if target.kind == Kind::Postgres {
        target.exec(&["DROP PUBLICATION warehouse"]).await;
    }
    fixture.cancel().await;
}

pairs! {
    on_postgres: reload_keeps_additions, Mariadb, PostgresPrepared;
    on_mariadb: reload_keeps_additions, Mariadb, Mariadb;
    on_mysql9: reload_keeps_additions, Sqlite, Mysql9;
    on_sqlite: reload_keeps_additions, Sqlite, Sqlite;
}
