//! Copies a database with accounts that the statements of docs/setup/ create, and with no option. The
//! source's account can only read, and the target's has none of the optional privileges.

use test_support::oracle::row_diff;
use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::test_env::{Database, Kind, TestEnv};

use crate::manual::page::ManualPage;

/// An account that has the privileges of one section of its engine's setup page.
struct DocumentedAccount<'a> {
    name: String,
    database: &'a Database,
}

impl<'a> DocumentedAccount<'a> {
    async fn create(database: &'a Database, section: &str) -> DocumentedAccount<'a> {
        // PostgreSQL tests share a server, so each database needs a role of its own.
        let name = format!("migrator_{}", database.name);
        let (path, other_server) = match database.kind {
            Kind::Postgres => ("docs/setup/postgresql.md", "-- MySQL"),
            Kind::Mariadb => ("docs/setup/mysql-mariadb.md", "-- MySQL"),
            Kind::Mysql9 => ("docs/setup/mysql-mariadb.md", "-- MariaDB"),
            Kind::Sqlite => return DocumentedAccount { name, database },
        };
        for heading in ["## Privileges", section] {
            let page = ManualPage::read(path).after(heading);
            let block = page.blocks("sql")[0].replace("shop", &database.name);
            let lines = block.lines().filter(|line| !line.ends_with(other_server));
            let script = Vec::from_iter(lines).join("\n");
            database.script(&script.replace("migrator", &name)).await;
        }
        DocumentedAccount { name, database }
    }

    fn url(&self) -> String {
        match self.database.url.split_once("://") {
            Some((scheme, rest)) if self.database.kind != Kind::Sqlite => {
                let (_, address) = rest.split_once('@').expect("test URLs name a user");
                format!("{scheme}://{}:change-me@{address}", self.name)
            }
            _ => self.database.url.clone(),
        }
    }

    /// Drops a MySQL or MariaDB account, because its server-wide privileges would outlive the test.
    async fn remove(self) {
        if self.database.kind.is_mysql() {
            let drop = format!("DROP USER {}", self.name);
            self.database.exec(&[drop]).await;
        }
    }
}

/// Clones `source`, and also backs it up and restores it. Asserts that each command succeeds and that
/// the rows are equal. Returns the clone and the restored database.
pub async fn clone_and_restore(env: &TestEnv, source: &Database) -> [Database; 2] {
    let cloned = env.database(source.kind, "cloned").await;
    let restored = env.database(source.kind, "restored").await;
    let accounts = [
        DocumentedAccount::create(source, "### Read").await,
        DocumentedAccount::create(&cloned, "### Write").await,
        DocumentedAccount::create(&restored, "### Write").await,
    ];
    let [source_url, cloned_url, restored_url] = accounts.each_ref().map(DocumentedAccount::url);
    let dir = TestDir::new();
    let archive = format!("file://{}", dir.file("archive"));
    let commands: [&[&str]; 3] = [
        &["clone", &source_url, &cloned_url],
        &["backup", "create", &source_url, &archive],
        &["restore", &archive, &restored_url],
    ];
    for args in commands {
        let command = Sterna::new(dir.path(), args).env("XDG_STATE_HOME", &dir.file("state"));
        command.ok().await;
    }
    for account in accounts {
        account.remove().await;
    }
    for copy in [&cloned, &restored] {
        env.no_leftovers(copy).await;
        row_diff::assert_same(source, copy, &[]).await;
    }
    [cloned, restored]
}
