//! Selects the connector for an endpoint. This is the only module of the worker that lists the
//! database engines.

mod absent_database;

use common::assessment::scanner::DecoderFactory;
use common::base::error_code::Code;
use common::engine::server_url::{ABSENT_OPTION, MAINTENANCE_OPTION};
use common::plan::Plan;
use common::protocol::server_capacity::{LimitScope, ServerCapacity};
use common::schema::Engine;
use common::spec::job::{Endpoint, ReloadSpec, SecretRef};
use connector_base::ConnectorDescriptor;
use connector_base::shared::connection::secrets::Secrets;
pub use connector_base::{Connector, Error, Result};

use self::absent_database::AbsentDatabase;

fn entry_points(engine: Engine) -> &'static ConnectorDescriptor {
    match engine {
        Engine::Sqlite => &connector_sqlite::KIND,
        Engine::Mysql => &connector_mysql::KIND,
        Engine::Postgres => &connector_postgres::KIND,
    }
}

/// Creates the connector for the database or archive that `endpoint` names.
pub fn open(endpoint: &Endpoint, secrets: &Secrets) -> Result<Box<dyn Connector>> {
    secrets.admit(endpoint)?;
    if endpoint.is_archive() {
        return Ok(Box::new(connector_archive::ArchiveConnector::new(
            endpoint, secrets,
        )?));
    }
    let Some(engine) = endpoint.engine() else {
        let schemes = Engine::ALL.iter().flat_map(|engine| engine.facts().schemes);
        let schemes: Vec<String> = schemes.map(|scheme| format!("{scheme}:")).collect();
        let what = format!(
            "unsupported URL scheme; expected one of {}",
            schemes.join(", ")
        );
        return Err(Error::permanent(Code::Usage, what));
    };
    if endpoint.is_assumed_empty() {
        let endpoint = endpoint.clone().with_option(ABSENT_OPTION, None);
        let database = (entry_points(engine).open)(&endpoint, secrets)?;
        return Ok(Box::new(AbsentDatabase {
            database,
            has_databases: endpoint.databases().is_some(),
            server: open_server(&endpoint, secrets)?,
        }));
    }
    (entry_points(engine).open)(endpoint, secrets)
}

/// Like [`open`], but uses the maintenance database of a target that the job may have yet to create.
pub(crate) fn open_server(endpoint: &Endpoint, secrets: &Secrets) -> Result<Box<dyn Connector>> {
    match endpoint.maintenance_database() {
        Some(name) => {
            let server = endpoint
                .with_database(&name)
                .with_option(MAINTENANCE_OPTION, None);
            open(&server, secrets)
        }
        None => open(endpoint, secrets),
    }
}

/// Returns the room on an endpoint's server, even if the job has yet to create its database.
pub(crate) async fn server_capacity(
    endpoint: &Endpoint,
    secrets: &Secrets,
) -> Result<ServerCapacity> {
    let database = open(endpoint, secrets)?;
    match database.monitor().server_capacity().await {
        Err(error)
            if error.failure.code == Code::NoSuchDatabase
                && endpoint.maintenance_database().is_some() =>
        {
            let mut capacity = open_server(endpoint, secrets)?
                .monitor()
                .server_capacity()
                .await?;
            capacity
                .spare
                .retain(|(scope, _)| !matches!(scope, LimitScope::Database(_)));
            Ok(capacity)
        }
        capacity => capacity,
    }
}

/// Returns the factory of cell decoders if the engine is dynamically typed.
pub(crate) fn cell_decoders(engine: Engine) -> Option<DecoderFactory> {
    let typing = entry_points(engine).archive_support.dynamic_typing.as_ref();
    typing.map(|typing| typing.cell_decoder)
}

/// Returns the secrets that opening `endpoint` reads: its password, and the key of an encrypted archive.
pub(crate) fn secrets_of(endpoint: &Endpoint) -> Vec<SecretRef> {
    let key = endpoint
        .is_archive()
        .then(|| connector_archive::store::client_config::encryption_key(&endpoint.url));
    endpoint
        .password
        .iter()
        .cloned()
        .chain(key.flatten())
        .collect()
}

/// Returns a copy of `plan` that loads staging tables, which later replace the reloaded tables in
/// a table swap.
pub(crate) fn staging_plan(plan: &Plan, reload: &ReloadSpec) -> Plan {
    let mut plan = plan.clone();
    (entry_points(plan.target.engine).to_staging)(&mut plan.tables, reload);
    plan
}
