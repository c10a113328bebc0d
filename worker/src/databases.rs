//! Lists the databases of a server, and creates the target database of a server group's member.

use common::base::error_code::{Code, ErrorClass};
use common::engine::server_url::{ABSENT_OPTION, ServerUrl};
use common::schema::locale::DatabaseLocale;
use common::spec::group::DatabaseSelection;
use common::spec::job::{Endpoint, JobSpec, TargetMode};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::{Connector, Result};

use crate::connector;

/// Lists the selected databases of a server. Its URL need not name a database.
pub async fn list(
    server: &Endpoint,
    selection: &DatabaseSelection,
    secrets: &Secrets,
) -> Result<Vec<String>> {
    if let Some(names) = selection.literal_names() {
        return Ok(names);
    }
    let default = server.default_database();
    let open_default = || connector::open(&server.with_database(default), secrets);
    let connected = match name_of(server).as_str() {
        "" => open_default()?,
        _ => connector::open(server, secrets)?,
    };
    let mut names = connected.database_server()?.list_databases().await?;
    names.retain(|name| selection.selects(name));
    // Every server has this database, and only an administrator may write to it.
    if let Some(at) = names.iter().position(|name| name == default) {
        let name = names.remove(at);
        let is_in_use = async { open_default()?.database_server()?.is_in_use().await };
        match is_in_use.await {
            Ok(false) if !selection.include.contains(&name) => {}
            Err(error) if error.class != ErrorClass::Permanent => return Err(error),
            _ => names.push(name),
        }
    }
    Ok(names)
}

/// Returns the job to check, plan or assess in place of a member. If the target database is missing,
/// an empty one stands in for it.
pub async fn for_preview(spec: &JobSpec, secrets: &Secrets) -> JobSpec {
    // The checks report an unreachable target.
    if spec.group.is_some() && is_missing(spec, secrets).await.unwrap_or(false) {
        with_absent_target(spec)
    } else {
        spec.clone()
    }
}

pub(crate) fn with_absent_target(spec: &JobSpec) -> JobSpec {
    JobSpec {
        target: spec.target.clone().with_option(ABSENT_OPTION, Some("on")),
        // The job's other databases may exist.
        target_mode: spec
            .target
            .databases()
            .map_or(TargetMode::RequireEmpty, |_| spec.target_mode),
        ..spec.clone()
    }
}

/// Returns whether the job has yet to create its target database.
pub(crate) async fn is_missing(spec: &JobSpec, secrets: &Secrets) -> Result<bool> {
    if !spec.moves_server() || !spec.loads_live_database() || spec.has_rows() {
        return Ok(false);
    }
    let target = connector::open(&spec.target, secrets)?;
    match target.locale(spec).await {
        Err(error) if error.failure.code == Code::NoSuchDatabase => Ok(true),
        found => found.map(|_| false),
    }
}

fn name_of(endpoint: &Endpoint) -> String {
    ServerUrl::parse(&endpoint.url)
        .map(|url| url.database())
        .unwrap_or_default()
}

/// A target database to create.
pub(crate) struct NewDatabase {
    server: Box<dyn Connector>,
    name: String,
    locale: Option<DatabaseLocale>,
}

impl NewDatabase {
    /// Fails if the target's account could not create the job's database.
    pub(crate) async fn prepare(spec: &JobSpec, secrets: &Secrets) -> Result<NewDatabase> {
        let mut locale = None;
        if spec.source.engine() == spec.target.engine() && spec.source_encoding.is_none() {
            locale = connector::open(&spec.source, secrets)?.locale(spec).await?;
        }
        let (server, name) = (
            connector::open_server(&spec.target, secrets)?,
            name_of(&spec.target),
        );
        server
            .database_server()?
            .check_creation(&name, locale.as_ref())
            .await?;
        Ok(NewDatabase {
            server,
            name,
            locale,
        })
    }

    pub(crate) async fn create(&self) -> Result<()> {
        let server = self.server.database_server()?;
        server
            .create_database(&self.name, self.locale.as_ref())
            .await
    }
}
