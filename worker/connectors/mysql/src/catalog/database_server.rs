//! Lists and creates the databases of a server.

use async_trait::async_trait;
use common::base::error_code::{Code, ErrorClass, Failure};
use common::schema::locale::DatabaseLocale;
use common::spec::job::JobSpec;
use connector_base::api::databases::DatabaseServer;
use connector_base::{Error, Inspection, Result, Role};

use crate::catalog::inspection;
use crate::connection::privileges::Grants;
use crate::connection::quote::{quote_ident, quote_string};
use crate::connection::server_variables::current_account;
use crate::connection::session::host_state::find_control_tables;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

#[async_trait]
impl DatabaseServer for MysqlHost {
    async fn list_databases(&self) -> Result<Vec<String>> {
        let mut session = self.open(Role::Source, SessionUse::Read).await?;
        let mut names = session.all_databases().await?;
        // A job connects to the first database, in which it must find its write block again.
        let controls = find_control_tables(&mut session).await?;
        names.sort_by_key(|name| !controls.contains(&(name.clone(), true)));
        Ok(names)
    }

    async fn listing_grant(&self) -> Result<Option<String>> {
        let mut session = self.open(Role::Source, SessionUse::Read).await?;
        let grants = Grants::current(&mut session).await?;
        if grants.on_server("SHOW DATABASES") || grants.on_server("SELECT") {
            return Ok(None);
        }
        let account = current_account(&mut session).await?;
        Ok(Some(format!("GRANT SHOW DATABASES ON *.* TO {account}")))
    }

    async fn inspect_new_database(&self, spec: &JobSpec) -> Result<Inspection> {
        let mut found = inspection::inspect(self, Role::Target, spec).await?;
        found.tables.retain(|_| self.selection.is_some());
        Ok(found)
    }

    async fn check_creation(&self, name: &str, _: Option<&DatabaseLocale>) -> Result<()> {
        let mut session = self.open(Role::Target, SessionUse::Read).await?;
        if Grants::current(&mut session)
            .await?
            .might_allow("CREATE", name)
        {
            return Ok(());
        }
        let what = format!("the account may not create database {name}");
        let account = current_account(&mut session).await?;
        let fix = format!("GRANT CREATE ON {}.* TO {account}", quote_ident(name));
        Err(Error::refused(
            Failure::new(Code::Privileges, what).fix(fix),
        ))
    }

    async fn create_database(&self, name: &str, locale: Option<&DatabaseLocale>) -> Result<()> {
        let mut session = self.open(Role::Target, SessionUse::Ddl).await?;
        let options = supported_options(&mut session, locale).await?;
        let definition = format!("{} {options}", quote_ident(name));
        session
            .run(&format!("CREATE DATABASE IF NOT EXISTS {definition}"))
            .await?;
        // A selected database gets the source's defaults even if it exists.
        if self.selection.is_some() {
            session.run(&format!("ALTER DATABASE {definition}")).await?;
        }
        Ok(())
    }
}

/// MySQL and MariaDB lack some of each other's collations. Tables state their own, so the database
/// then gets the character set's default.
async fn supported_options(
    session: &mut MysqlSession,
    locale: Option<&DatabaseLocale>,
) -> Result<String> {
    let setting = |name: &str| {
        locale
            .and_then(|locale| locale.settings.get(name))
            .map(|value| quote_string(value))
    };
    let charset = setting("CHARACTER SET").unwrap_or_else(|| "utf8mb4".to_owned());
    let mut options = format!("CHARACTER SET {charset}");
    if let Some(collation) = setting("COLLATE") {
        let trial = format!("DO CONVERT('' USING {charset}) COLLATE {collation}");
        match session.run(&trial).await.map_err(Error::from) {
            Ok(_) => options.push_str(&format!(" COLLATE {collation}")),
            Err(error) if error.class != ErrorClass::Permanent => return Err(error),
            Err(_) => {}
        }
    }
    Ok(options)
}
