//! The second oracle: rows, columns, indexes, privileges and publications that are not the job's
//! stay as they are, and their owners can keep writing.
//!
//! The names of these objects start with `dba_`. They are removed before the dumps are compared.

use futures::TryFutureExt;
use test_support::test_env::{Database, Kind};

use super::application::BLOCKED_MAX;
use super::{Checked, Oracle, query};
use crate::site::Side;
use crate::story::{Setup, Story, label};

/// Statements are separated by semicolons.
#[derive(Clone)]
pub struct Bystander {
    pub setup: Setup,
    pub side: Side,
    /// Whether it can be created only when the job has copied the tables and is in sync.
    pub needs_copy: bool,
    create: String,
    /// A query that returns 1 while the bystander is intact.
    probe: String,
    /// What its owner writes after each event; `#` stands for a counter.
    write: String,
    remove: String,
}

impl Bystander {
    pub async fn create(&self, database: &Database) -> Checked {
        self.run(database, &self.create).await?;
        // On PostgreSQL, an UPDATE that waits for a row that CDC reinserts matches no row.
        for _ in 0..3 {
            let is_update = self.setup == Setup::TargetColumn && self.needs_copy;
            if is_update && self.check(database).await.is_err() {
                self.run(database, &self.create).await?;
            }
        }
        Ok(())
    }

    pub async fn write(&self, database: &Database, counter: usize) -> Checked {
        self.run(database, &self.write.replace('#', &counter.to_string()))
            .await
    }

    pub async fn remove(&self, database: &Database) -> Checked {
        self.run(database, &self.remove).await
    }

    async fn run(&self, database: &Database, script: &str) -> Checked {
        for sql in script.split_terminator(';') {
            // The owner repeats a statement once, as after a deadlock.
            let attempts = query(database, sql).or_else(|_| query(database, sql));
            let result = tokio::time::timeout(BLOCKED_MAX, Box::pin(attempts)).await;
            let result = result.unwrap_or_else(|_| Err("blocked".to_owned()));
            if let Err(error) = result {
                let symptom = format!("{} rejected", label(self.setup));
                return Oracle::Bystanders.reject(symptom, format!("{sql}: {error}"));
            }
        }
        Ok(())
    }

    pub async fn check(&self, database: &Database) -> Checked {
        match query(database, &self.probe).await {
            Ok(rows) if rows == [[1]] => Ok(()),
            other => {
                let symptom = format!("{} changed", label(self.setup));
                Oracle::Bystanders.reject(symptom, format!("{}: {other:?}", self.probe))
            }
        }
    }
}

/// The set-ups that apply to every server that receives a copy, including those of restores.
const SERVER_SETUPS: [Setup; 3] = [
    Setup::DefinerFunction,
    Setup::ScheduledEvent,
    Setup::ExistingRoles,
];

/// Returns the bystanders that exist on the server of a restore before it starts.
pub fn of_restore(story: &Story) -> Vec<Bystander> {
    let mut all = of_story(story);
    all.retain(|bystander| {
        bystander.side == Side::Target && SERVER_SETUPS.contains(&bystander.setup)
    });
    all
}

/// Returns the bystanders of a story, in the order of their creation.
pub fn of_story(story: &Story) -> Vec<Bystander> {
    let mut all = Vec::new();
    for &setup in &story.setup {
        let needs_copy = match setup {
            Setup::DefaultPrivileges => false,
            _ if SERVER_SETUPS.contains(&setup) => false,
            Setup::TargetChild => true,
            _ => !story.keeps_target_tables(),
        };
        let sides = [
            (Side::Source, false, on_source(story, setup)),
            (Side::Target, needs_copy, on_target(story, setup)),
            (Side::Target, true, on_copied_rows(setup)),
        ];
        for (side, needs_copy, scripts) in sides {
            all.extend(scripts.map(|[create, probe, write, remove]| Bystander {
                setup,
                side,
                needs_copy,
                create,
                probe,
                write,
                remove,
            }));
        }
    }
    all
}

/// The fields `create`, `probe`, `write` and `remove` of a [`Bystander`].
type Scripts = [String; 4];

const PUBLICATION: [&str; 4] = [
    "CREATE PUBLICATION dba_feed FOR TABLE customer",
    "SELECT COUNT(*) FROM pg_publication_tables \
     WHERE pubname = 'dba_feed' AND tablename = 'customer'",
    "",
    "DROP PUBLICATION IF EXISTS dba_feed",
];

/// A role that gets access to every new table, but must never be able to read the customers.
const ANONYMOUS_ROLE: [&str; 4] = [
    "CREATE ROLE dba_anon; ALTER DEFAULT PRIVILEGES FOR ROLE postgres, job_target, job_cutover \
     IN SCHEMA public GRANT SELECT ON TABLES TO dba_anon",
    "SELECT 1 - COUNT(*) FROM pg_class WHERE oid = to_regclass('public.customer') \
     AND NOT relrowsecurity AND has_table_privilege('dba_anon', oid, 'SELECT') \
     AND pg_relation_size(oid) > 0",
    "",
    "DROP OWNED BY dba_anon",
];

/// The owner of a `SECURITY DEFINER` function. Nobody may call it while it has another.
const FUNCTION_OWNER: [&str; 4] = [
    "CREATE ROLE dba_api",
    "SELECT 1 - COUNT(*) FROM pg_proc WHERE proname = 'dba_caller' \
     AND proowner <> 'dba_api'::regrole AND has_function_privilege('public', oid, 'EXECUTE')",
    "",
    "DROP OWNED BY dba_api",
];

const SCORE_COLUMN: [&str; 4] = [
    "ALTER TABLE customer ADD dba_score INT",
    "SELECT 1 + COUNT(*) FROM customer WHERE dba_score < 0",
    "",
    "ALTER TABLE customer DROP COLUMN dba_score",
];

const PAUSED_EVENT: [&str; 4] = [
    "",
    "SELECT 1 - COUNT(*) FROM information_schema.events \
             WHERE event_schema = DATABASE() AND status = 'ENABLED'",
    "",
    "DROP EVENT IF EXISTS dba_tick",
];

/// An account and a role. On the source, the account is a member and has further rights. On another
/// server it has none of them, and a restore must not give it any.
fn existing_roles(kind: Kind, side: Side) -> Scripts {
    let mut create = "CREATE ROLE dba_payroll; CREATE USER dba_clerk;".to_owned();
    let rights = match kind {
        Kind::Postgres => {
            "pg_roles WHERE rolname = 'dba_clerk' \
             AND (rolbypassrls OR pg_has_role(oid, 'dba_payroll', 'MEMBER'))"
        }
        Kind::Mariadb => "mysql.roles_mapping WHERE user = 'dba_clerk'",
        _ => "mysql.role_edges WHERE to_user = 'dba_clerk'",
    };
    let probe = if side == Side::Source {
        create += "GRANT SELECT ON customer TO dba_payroll; GRANT dba_payroll TO dba_clerk;";
        if kind == Kind::Postgres {
            create += "ALTER ROLE dba_clerk BYPASSRLS";
        }
        format!("SELECT COUNT(*) FROM {rights}")
    } else {
        format!("SELECT 1 - COUNT(*) FROM {rights}")
    };
    [create, probe, String::new(), String::new()]
}

fn on_source(story: &Story, setup: Setup) -> Option<Scripts> {
    Some(match setup {
        Setup::RowFilter => other_tenant(2),
        Setup::SourcePublication => PUBLICATION.map(String::from),
        Setup::DefaultPrivileges if story.has(Setup::RowSecurity) => {
            let mut scripts = ANONYMOUS_ROLE.map(String::from);
            scripts[0] += "; GRANT SELECT ON ALL TABLES IN SCHEMA public TO dba_anon";
            scripts
        }
        Setup::DefinerFunction => {
            let mut scripts = FUNCTION_OWNER.map(String::from);
            scripts[0] += "; CREATE FUNCTION dba_caller() RETURNS name SECURITY DEFINER LANGUAGE sql \
                           AS 'SELECT current_user'; ALTER FUNCTION dba_caller OWNER TO dba_api";
            scripts
        }
        Setup::ScheduledEvent => [
            "CREATE EVENT dba_tick ON SCHEDULE EVERY 1 DAY DO DO 1",
            "SELECT COUNT(*) FROM information_schema.events \
             WHERE event_schema = DATABASE() AND status = 'ENABLED'",
            "",
            "DROP EVENT dba_tick",
        ]
        .map(String::from),
        Setup::ExistingRoles => existing_roles(story.from, Side::Source),
        Setup::ExcludedParent => parent_table("dba_region"),
        Setup::ExternalParent => {
            let mut scripts = parent_table("dba_crm.dba_region");
            scripts[0].insert_str(0, "CREATE DATABASE dba_crm;");
            scripts
        }
        _ => return None,
    })
}

fn on_target(story: &Story, setup: Setup) -> Option<Scripts> {
    let kind = story.to;
    let per_engine = |postgres, mysql, sqlite| match kind {
        Kind::Postgres => postgres,
        Kind::Mariadb | Kind::Mysql9 => mysql,
        Kind::Sqlite => sqlite,
    };
    let scripts = match setup {
        Setup::TargetRows => return Some(other_tenant(3)),
        Setup::ExistingRoles => return Some(existing_roles(kind, Side::Target)),
        Setup::TargetPublication => PUBLICATION,
        Setup::DefaultPrivileges => ANONYMOUS_ROLE,
        Setup::DefinerFunction => FUNCTION_OWNER,
        Setup::ScheduledEvent => PAUSED_EVENT,
        Setup::TargetColumn => SCORE_COLUMN,
        Setup::TargetIndex => [
            "CREATE INDEX dba_index ON customer (balance)",
            per_engine(
                "SELECT COUNT(*) FROM pg_indexes WHERE indexname = 'dba_index'",
                "SELECT COUNT(*) FROM information_schema.statistics \
                 WHERE table_schema = DATABASE() AND index_name = 'dba_index'",
                "SELECT COUNT(*) FROM sqlite_schema WHERE name = 'dba_index'",
            ),
            "",
            per_engine(
                "DROP INDEX dba_index",
                "DROP INDEX dba_index ON customer",
                "DROP INDEX dba_index",
            ),
        ],
        Setup::TargetGrant => [
            "CREATE USER dba_analyst; GRANT SELECT ON customer TO dba_analyst",
            per_engine(
                "SELECT has_table_privilege('dba_analyst', 'customer', 'SELECT')::int",
                "SELECT COUNT(*) FROM mysql.tables_priv WHERE user = 'dba_analyst'",
                "",
            ),
            "",
            "REVOKE SELECT ON customer FROM dba_analyst",
        ],
        Setup::TargetChild => [
            match kind {
                // MySQL needs the exact type of the parent's key.
                Kind::Mariadb | Kind::Mysql9 => {
                    "CREATE TABLE dba_note AS SELECT id FROM customer WHERE id = 2; \
                     ALTER TABLE dba_note ADD FOREIGN KEY (id) REFERENCES customer (id) ON DELETE CASCADE"
                }
                _ => {
                    "CREATE TABLE dba_note (id INT REFERENCES customer (id) ON DELETE CASCADE); \
                     INSERT INTO dba_note VALUES (2)"
                }
            },
            per_engine(
                "SELECT COUNT(*) FROM dba_note, pg_constraint \
                 WHERE conrelid = 'dba_note'::regclass AND confrelid = 'customer'::regclass",
                "SELECT COUNT(*) FROM dba_note, information_schema.referential_constraints \
                 WHERE constraint_schema = DATABASE() AND table_name = 'dba_note' \
                 AND unique_constraint_schema = DATABASE() AND referenced_table_name = 'customer'",
                "SELECT COUNT(*) FROM dba_note, pragma_foreign_key_list('dba_note')",
            ),
            "",
            "DROP TABLE dba_note",
        ],
        _ => return None,
    };
    Some(scripts.map(String::from))
}

fn on_copied_rows(setup: Setup) -> Option<Scripts> {
    let value = [
        "UPDATE customer SET dba_score = 7 WHERE id = 2",
        "SELECT COUNT(*) FROM customer WHERE id = 2 AND dba_score = 7",
        "",
        "",
    ];
    (setup == Setup::TargetColumn).then(|| value.map(String::from))
}

/// An order of another tenant. As on independent shards, both sides' tenants use the same ID.
fn other_tenant(tenant: u8) -> Scripts {
    [
        format!("INSERT INTO orders (id, tenant, amount) VALUES (-1, {tenant}, {tenant})"),
        format!("SELECT COUNT(*) FROM orders WHERE tenant = {tenant} AND amount % 10 = {tenant}"),
        format!("UPDATE orders SET amount = amount + 10 WHERE tenant = {tenant}"),
        format!("DELETE FROM orders WHERE tenant = {tenant}"),
    ]
}

/// A table outside the job, whose deletes cascade to the job's table `coupon`. Only the first
/// delete has a child, because a cascade cannot reach a table that has moved.
fn parent_table(name: &str) -> Scripts {
    let ids: Vec<String> = (0..30).map(|id| format!("({id})")).collect();
    [
        format!(
            "CREATE TABLE {name} (id INT PRIMARY KEY); INSERT INTO {name} VALUES {}; \
             CREATE TABLE coupon (id INT PRIMARY KEY, CONSTRAINT dba_key FOREIGN KEY (id) \
             REFERENCES {name} (id) ON DELETE CASCADE); INSERT INTO coupon VALUES (0), (1)",
            ids.join(", ")
        ),
        format!("SELECT COUNT(*) FROM {name} WHERE id = 0"),
        format!("DELETE FROM {name} WHERE id = #"),
        format!("ALTER TABLE coupon DROP CONSTRAINT dba_key; DROP TABLE {name}"),
    ]
}
