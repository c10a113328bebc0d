//! Major version upgrade from the test suite's PostgreSQL to version 18, which `scripts/test`
//! installs if possible.

use test_support::accounts::use_superuser;
use test_support::processes::sterna_command::{CommandOutput, Sterna, TestDir, clone};
use test_support::servers::postgres::PgServer;
use test_support::skip::report_skip;

/// Definitions that PostgreSQL 18 prints or parses differently from versions 14 and 15.
const SHOP: &str = "CREATE TABLE system_user (id int PRIMARY KEY, system_user text CHECK (system_user <> 'a'));
    CREATE ROLE reader; CREATE POLICY own ON system_user TO reader USING (true);
    CREATE TABLE note (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) STORED);
    CREATE TABLE old_note (PRIMARY KEY (id)) INHERITS (note); ALTER TABLE old_note ALTER twice SET NOT NULL;
    CREATE TABLE page (id int PRIMARY KEY, body xml CHECK (body IS DOCUMENT));
    CREATE TRIGGER whole BEFORE UPDATE ON page FOR EACH ROW WHEN (new.body IS DOCUMENT)
      EXECUTE FUNCTION suppress_redundant_updates_trigger();
    CREATE VIEW fragment AS SELECT NOT body IS DOCUMENT AS yes FROM page;
    CREATE RULE purge AS ON DELETE TO fragment DO INSTEAD DELETE FROM page p WHERE p.id = 0;
    CREATE VIEW few AS SELECT id FROM system_user WHERE id < 5;
    CREATE TABLE visit (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, v text) PARTITION BY RANGE (id);
    CREATE TABLE visit_rest PARTITION OF visit DEFAULT;
    INSERT INTO visit (v) VALUES ('V');
    CREATE FUNCTION helper(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT lower($1)';
    CREATE FUNCTION plain(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT helper($1)';
    CREATE INDEX plainly ON visit (plain(v));
    CREATE FUNCTION late(t text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS 'BEGIN RETURN helper(t); END';
    CREATE INDEX lately ON visit (late(v));
    CREATE FUNCTION picky(t text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS 'BEGIN ASSERT t IS NOT NULL; RETURN t; END';
    CREATE FUNCTION visits() RETURNS bigint LANGUAGE plpgsql STABLE AS 'BEGIN RETURN count(*) FROM visit; END';
    CREATE MATERIALIZED VIEW totals AS SELECT visits(), picky('a');
    CREATE FUNCTION json_exists(jsonb) RETURNS bool LANGUAGE sql AS 'SELECT true'";

#[tokio::test(flavor = "multi_thread")]
async fn incompatibilities_are_reported_early_and_the_rest_is_migrated() {
    let Some(newer) = std::env::var_os("STERNA_TEST_POSTGRES_18") else {
        return report_skip(
            "STERNA_TEST_POSTGRES_18 is not set to the directory of the PostgreSQL 18 binaries",
        );
    };
    let (old, new) = (
        PgServer::start(&[]),
        PgServer::start_with_binaries(newer.as_ref()),
    );
    let version = "SELECT current_setting('server_version_num')::int < 160000";
    if old.sql("postgres", version) != "t" {
        return report_skip("the tests' own PostgreSQL is 16 or newer");
    }
    old.create("shop");
    new.create("shop");
    old.sql("shop", SHOP);
    let (dir, urls) = (TestDir::new(), [old.url("shop"), new.url("shop")]);
    use_superuser(dir.path(), "--grants creates roles");
    let run = async |verb: &str, more: &[&str]| -> CommandOutput {
        let command = Sterna::new(dir.path(), &[verb, &urls[0], &urls[1]]);
        let command = command.env("XDG_STATE_HOME", &dir.file(verb));
        command.args(more).run().await
    };
    let exclude = ["-x", "function json_exists(jsonb)"];
    for verb in ["check", "plan", "clone"] {
        let refused = run(verb, &["--grants"]).await;
        assert_eq!(refused.code, 8, "{refused}");
        let named = [
            "index plainly of visit",
            "late(text), used by visit",
            "-x 'materialized view totals'",
        ];
        assert!(
            !refused.to_string().contains("picky(text), used by"),
            "{refused}"
        );
        for word in named.into_iter().chain(["ALTER FUNCTION", exclude[1]]) {
            assert!(refused.to_string().contains(word), "{word}: {refused}");
        }
    }
    let count_sql = "SELECT count(*) FROM pg_class WHERE relnamespace = 'public'::regnamespace";
    assert_eq!(new.sql("shop", count_sql), "0");
    for name in ["plain", "late", "visits"] {
        let path = format!("ALTER FUNCTION {name} SET search_path = public");
        old.sql("shop", &path);
    }
    let with_roles = [&exclude[..], &["--grants"]].concat();
    run("clone", &with_roles).await.expect_ok();
    run("verify", &exclude).await.expect_ok();
    let checked = new.try_sql("shop", r#"INSERT INTO "system_user" VALUES (1, 'a')"#);
    assert!(checked.is_err_and(|said| said.contains("violates check constraint")));
    let other = r#"CREATE OR REPLACE VIEW few AS SELECT id FROM "system_user" WHERE id < 6"#;
    new.sql("shop", other);
    assert_eq!(run("verify", &exclude).await.code, 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_restore_succeeds_with_a_corrected_function_on_the_target() {
    let Some(newer) = std::env::var_os("STERNA_TEST_POSTGRES_18") else {
        return report_skip("STERNA_TEST_POSTGRES_18 is not set");
    };
    let old = PgServer::start(&[]);
    let version = "SELECT current_setting('server_version_num')::int < 170000";
    if old.sql("postgres", version) != "t" {
        return report_skip("the tests' own PostgreSQL is 17 or newer");
    }
    let new = PgServer::start_with_binaries(newer.as_ref());
    old.create("shop");
    new.create("shop");
    let functions =
        "CREATE FUNCTION helper(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT lower($1)';
        CREATE FUNCTION plain(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT helper($1)'";
    let table = "CREATE TABLE item (id int PRIMARY KEY, v text); INSERT INTO item VALUES (1, 'V');
        CREATE INDEX plainly ON item (plain(v)); CREATE TABLE other (id int PRIMARY KEY)";
    old.sql("shop", functions);
    old.sql("shop", table);
    let (dir, source, target) = (TestDir::new(), old.url("shop"), new.url("shop"));
    use_superuser(dir.path(), "the test creates functions on the target");
    let archive = format!("file://{}", dir.path().join("archive").display());
    let run = async |words: &[&str]| -> CommandOutput {
        let command = Sterna::new(dir.path(), words);
        let command = command.env("XDG_STATE_HOME", &dir.file("state"));
        command.run().await
    };
    let created = run(&["backup", "create", &source, &archive]).await;
    created.expect_ok();
    let refused = run(&["restore", &archive, &target]).await;
    assert_eq!(refused.code, 8, "{refused}");
    assert!(refused.stderr.contains("'function NAME(*)'"), "{refused}");
    let planned = run(&["plan", &archive, &target, "--ddl", "-x", "item"]).await;
    assert!(planned.stdout.contains("SELECT helper($1)"), "{planned}");
    new.sql("shop", functions);
    new.sql("shop", "ALTER FUNCTION plain SET search_path = public");
    let restored = run(&["restore", &archive, &target, "-x", "function plain(*)"]).await;
    restored.expect_ok();
    let found = new.sql("shop", "SELECT id FROM item WHERE plain(v) = 'v'");
    assert_eq!(found, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn not_null_no_inherit_is_preserved() {
    let Some(bin) = std::env::var_os("STERNA_TEST_POSTGRES_18") else {
        return report_skip("STERNA_TEST_POSTGRES_18 is not set");
    };
    let server = PgServer::start_with_binaries(bin.as_ref());
    server.create("shop");
    server.create("copy");
    let shop = "CREATE TABLE item (price int NOT NULL NO INHERIT);
        CREATE TABLE draft () INHERITS (item); INSERT INTO draft VALUES (NULL);
        CREATE TABLE offer (CONSTRAINT priced NOT NULL price NO INHERIT) INHERITS (item);
        CREATE TABLE old_offer () INHERITS (offer); INSERT INTO old_offer VALUES (NULL);
        CREATE TABLE sale (CONSTRAINT sold NOT NULL price) INHERITS (item);
        CREATE TABLE old_sale () INHERITS (sale)";
    server.sql("shop", shop);
    clone(&TestDir::new(), &server.url("shop"), &server.url("copy"))
        .ok()
        .await;
    let constraints = "SELECT conrelid::regclass::text, conname, connoinherit, conislocal
        FROM pg_constraint WHERE connamespace = 'public'::regnamespace ORDER BY 1";
    assert_eq!(
        server.sql("shop", constraints),
        server.sql("copy", constraints)
    );
}
