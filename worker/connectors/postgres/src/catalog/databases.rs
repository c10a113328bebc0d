//! Lists and creates the databases of a server.

use async_trait::async_trait;
use common::assessment::behavior::server_zones::is_same_zone;
use common::base::error_code::{Code, ErrorClass, Failure};
use common::base::limits::TRANSFER_DEADLINE_MS;
use common::engine::url_encoding::decode_component;
use common::schema::access_control::AccessRule;
use common::schema::locale::DatabaseLocale;
use common::spec::job::JobSpec;
use connector_base::api::databases::DatabaseServer;
use connector_base::shared::connection::server_instance_pin::{number_column, text_column};
use connector_base::{Error, Inspection, Result, Role};

use super::inspection;
use super::roles_and_grants::read_server_roles;
use super::table_queries::USER_SCHEMAS;
use crate::connection::managed_services::{Activation, Hosting};
use crate::connection::quote::{ident, quote_literal};
use crate::connection::session::{PgEndpoint, PgPurpose};
use crate::connection::version::Feature;
use crate::error::{INSUFFICIENT_PRIVILEGE, UNIQUE_VIOLATION};

const DUPLICATE_DATABASE: &str = "42P04";
/// The slots and WAL senders that a remedy leaves for standbys and backups.
const SPARE_STREAMS: u64 = 4;

#[async_trait]
impl DatabaseServer for PgEndpoint {
    async fn list_databases(&self) -> Result<Vec<String>> {
        // A limit of -2 marks a database whose DROP was interrupted.
        // The names are bytes, which the connected database would convert from its own encoding.
        let sql = "SELECT regexp_replace(encode(convert_to(datname::text, getdatabaseencoding()), \
                   'hex'), '(..)', '%' || chr(92) || '1', 'g') \
                   FROM pg_catalog.pg_database WHERE datconnlimit <> -2 AND \
                   datname NOT IN ('template0', 'template1', 'rdsadmin', 'cloudsqladmin', \
                   'alloydbadmin', 'alloydbmetadata', 'azure_maintenance', 'azure_sys') ORDER BY datname";
        let mut session = self.open(Role::Source, PgPurpose::Read).await?;
        let rows = session.rows(sql).await?;
        Ok(rows
            .into_iter()
            .flatten()
            .flatten()
            .map(|name| decode_component(&name))
            .collect())
    }

    async fn is_in_use(&self) -> Result<bool> {
        // Monitoring extensions do not count, but those with configuration tables do.
        let sql = format!(
            "SELECT (EXISTS (SELECT FROM pg_depend d JOIN pg_namespace n ON n.oid = d.refobjid WHERE \
             d.refclassid = n.tableoid AND {USER_SCHEMAS} AND d.classid NOT IN ('pg_extension'::regclass, \
             'pg_default_acl'::regclass) AND NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = \
             d.classid AND e.objid = d.objid AND e.deptype IN ('e', 'i'))) OR EXISTS (SELECT FROM \
             pg_extension WHERE extconfig IS NOT NULL) OR EXISTS (SELECT FROM pg_largeobject_metadata))::text"
        );
        let mut session = self.open(Role::Source, PgPurpose::Read).await?;
        Ok(session.scalar(&sql).await?.as_deref() != Some("false"))
    }

    async fn roles(&self) -> Result<Vec<AccessRule>> {
        let mut session = self.open_new(Role::Source, PgPurpose::Read).await?;
        read_server_roles(&mut session).await
    }

    async fn inspect_new_database(&self, spec: &JobSpec) -> Result<Inspection> {
        let mut session = self.open(Role::Target, PgPurpose::Read).await?;
        let supported = session
            .server
            .version_num
            .ensure_supported(Role::Target, spec);
        supported.map_err(Error::refused)?;
        let mut inspection = inspection::inspect_empty_target(&mut session).await?;
        inspection.facts.has_unknown_encoding = false;
        Ok(inspection)
    }

    async fn check_creation(&self, name: &str, locale: Option<&DatabaseLocale>) -> Result<()> {
        // The server validates the privilege and all options before it finds that the name is taken.
        create(self, name, "template0", locale).await
    }

    async fn create_database(&self, name: &str, locale: Option<&DatabaseLocale>) -> Result<()> {
        create(self, name, name, locale).await?;
        let Some(zone) = locale.and_then(|locale| locale.time_zone.as_deref()) else {
            return Ok(());
        };
        // The zone must be set before the load, which evaluates expressions. A database that another
        // account has created in the meantime keeps its own zone.
        let mut session = self.open(Role::Target, PgPurpose::Ddl).await?;
        let is_own = format!(
            "SELECT datname::text FROM pg_catalog.pg_database WHERE datname = {} AND \
             pg_catalog.pg_get_userbyid(datdba) = current_user",
            quote_literal(name)
        );
        if !is_same_zone(zone, &session.default_time_zone())
            && session.scalar(&is_own).await?.is_some()
        {
            let (name, zone) = (ident(name), quote_literal(zone));
            let set_zone = format!("ALTER DATABASE {name} SET TimeZone = {zone}");
            session.run(&set_zone).await?;
        }
        Ok(())
    }

    async fn stream_shortages(&self, count: u64) -> Result<Vec<(String, String)>> {
        let sql = "SELECT name, current_setting(name), used FROM (VALUES ('max_replication_slots', \
                   (SELECT count(*) FROM pg_catalog.pg_replication_slots)), ('max_wal_senders', \
                   (SELECT count(*) FROM pg_catalog.pg_stat_replication))) v(name, used)";
        let mut session = self.open(Role::Source, PgPurpose::Read).await?;
        let (hosting, mut shortages) = (Hosting::detect(&mut session).await, Vec::new());
        for row in session.rows(sql).await? {
            let (name, max, used) = (
                text_column(&row, 0),
                number_column(&row, 1),
                number_column(&row, 2),
            );
            if used + count > max {
                let enough = used + count + SPARE_STREAMS;
                shortages.push((
                    format!("{name} is {max}, with {used} in use; the group needs {count}"),
                    hosting.set_parameter(&name, enough, Activation::Restart),
                ));
            }
        }
        Ok(shortages)
    }
}

/// Runs `CREATE DATABASE` with the name `created`. Errors refer to the database `name`.
async fn create(
    host: &PgEndpoint,
    name: &str,
    created: &str,
    locale: Option<&DatabaseLocale>,
) -> Result<()> {
    let options = locale.map_or_else(|| " ENCODING 'UTF8'".to_owned(), locale_options);
    let mut session = host.open(Role::Target, PgPurpose::Ddl).await?;
    // Before version 15 there is only one provider, and no option for it.
    let options = match session.server.has(Feature::DatabaseCollationVersion) {
        true => options,
        false => options.replace(" LOCALE_PROVIDER 'libc'", ""),
    };
    let statement = |name: &str| {
        format!(
            "CREATE DATABASE {} TEMPLATE template0{options}",
            ident(name)
        )
    };
    let Err(failed) = session
        .run_within(&statement(created), TRANSFER_DEADLINE_MS)
        .await
    else {
        return Ok(());
    };
    let fix = match failed.sqlstate.as_str() {
        DUPLICATE_DATABASE | UNIQUE_VIOLATION => return Ok(()),
        _ if failed.error.class != ErrorClass::Permanent => return Err(failed.error),
        INSUFFICIENT_PRIVILEGE => format!("ALTER ROLE {} CREATEDB", ident(&host.options.user)),
        _ => format!(
            "{}; -- install the locale on the target, or choose another",
            statement(name)
        ),
    };
    let code = match failed.error.failure.code {
        Code::TargetRejected => Code::CheckFailed,
        code => code,
    };
    let what = format!(
        "database {name} cannot be created: {}",
        failed.error.server_message()
    );
    Err(Error::refused(Failure::new(code, what).fix(fix)))
}

fn locale_options(locale: &DatabaseLocale) -> String {
    let provider = locale
        .settings
        .get("LOCALE_PROVIDER")
        .map_or("", String::as_str);
    let options = locale
        .settings
        .iter()
        .map(|(name, value)| match name.as_str() {
            "LOCALE" => format!(
                " {}_LOCALE {}",
                provider.to_uppercase(),
                quote_literal(value)
            ),
            _ => format!(" {name} {}", quote_literal(value)),
        });
    Vec::from_iter(options).concat()
}
