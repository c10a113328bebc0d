//! The members of a group that moves a whole server.
//!
//! A member's target URL names the database through which its own is created. That option also
//! identifies the member, and the jobs derived from it, to code that has only a [`JobSpec`].

use super::DatabaseSelection;
use super::database_schemas::{DATABASES_OPTION, qualify_patterns};
use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern::{self, PatternSet};
use crate::engine::server_url::{ABSENT_OPTION, MAINTENANCE_OPTION, ServerUrl};
use crate::engine::url_encoding::encode_component;
use crate::schema::TableRef;
use crate::spec::job::{Endpoint, JobSpec};

impl DatabaseSelection {
    pub fn selects(&self, database: &str) -> bool {
        (self.include.is_empty() || PatternSet::stored(&self.include).is_match(database))
            && !PatternSet::stored(&self.exclude).is_match(database)
    }

    /// Returns the selected databases if no include pattern has a wildcard.
    pub fn literal_names(&self) -> Option<Vec<String>> {
        let mut names = Vec::new();
        for name in &self.include {
            if !glob_pattern::is_literal(name) {
                return None;
            }
            if self.selects(name) && !names.contains(name) {
                names.push(name.clone());
            }
        }
        (!self.include.is_empty()).then_some(names)
    }

    fn to_url_option(&self) -> String {
        let all = self.include.is_empty().then_some("*");
        let include = self.include.iter().map(String::as_str).chain(all);
        let exclude = self
            .exclude
            .iter()
            .map(|pattern| format!("!{}", encode_component(pattern)));
        Vec::from_iter(include.map(encode_component).chain(exclude)).join(",")
    }
}

impl JobSpec {
    /// Returns whether the job is part of a server's move.
    pub fn moves_server(&self) -> bool {
        [&self.source, &self.target]
            .into_iter()
            .any(|end| end.maintenance_database().is_some())
    }

    /// Returns whether a server's move takes one job for each database.
    pub fn moves_database_of_server(&self) -> bool {
        self.moves_server() && !self.reads_databases_as_schemas()
    }

    /// Returns whether the job migrates the settings of its database, which are access rules.
    pub fn migrates_database_settings(&self) -> bool {
        self.moves_database_of_server()
            && !self.is_reload()
            && self.source.engine() == self.target.engine()
    }

    /// Returns whether `table`, which a key or view of this job references, is in another of the
    /// server's databases, which the target's engine cannot reference.
    pub fn separates_from(&self, table: &TableRef) -> bool {
        let engine = self.source.engine();
        self.moves_database_of_server()
            && engine.is_some_and(|engine| engine.dialect().logs_whole_server())
            && table.schema.is_some()
            && table.schema != ServerUrl::parse(&self.source.url).map(|url| url.database())
    }

    /// Returns whether the primary of the job's group migrates all roles of the server. A failback
    /// does not, because the new server may have unrelated roles.
    pub fn migrates_server_roles(&self) -> bool {
        self.grants && self.migrates_database_settings() && !self.is_reverse()
    }

    fn reads_databases_as_schemas(&self) -> bool {
        let engine = self.source.engine();
        engine == self.target.engine()
            && engine.is_some_and(|engine| engine.dialect().logs_whole_server())
    }
}

impl Endpoint {
    /// Returns the database through which this one is created, if the job creates it.
    pub fn maintenance_database(&self) -> Option<String> {
        ServerUrl::parse(&self.url)?.option(MAINTENANCE_OPTION)
    }

    /// Returns whether an empty database stands in for this one, which has yet to be created.
    pub fn is_assumed_empty(&self) -> bool {
        self.url.contains(&format!("&{ABSENT_OPTION}=")) && self.maintenance_database().is_some()
    }

    /// Returns the database that every server of this engine has.
    pub fn default_database(&self) -> &'static str {
        self.engine()
            .map_or("", |engine| engine.dialect().maintenance_database())
    }

    /// Returns the endpoint of another database on the same server.
    pub fn with_database(&self, name: &str) -> Endpoint {
        let url = ServerUrl::parse(&self.url).map(|url| url.with_database(&encode_component(name)));
        Endpoint {
            url: url.unwrap_or_else(|| self.url.clone()),
            password: self.password.clone(),
        }
    }

    /// Sets a URL option to a percent-encoded value, or removes it.
    pub fn with_option(mut self, name: &str, value: Option<&str>) -> Endpoint {
        let (address, query) = self.url.split_once('?').unwrap_or((self.url.as_str(), ""));
        let added = value.map(|value| format!("{name}={value}"));
        let kept = query
            .split('&')
            .filter(|option| !option.is_empty() && option.split('=').next() != Some(name));
        let query = Vec::from_iter(kept.chain(added.as_deref())).join("&");
        self.url = if query.is_empty() {
            address.to_owned()
        } else {
            format!("{address}?{query}")
        };
        self
    }
}

/// Returns each member's database and job, in the order of `databases`.
pub fn members(
    template: &JobSpec,
    selection: &DatabaseSelection,
    databases: &[String],
) -> Result<Vec<(String, JobSpec)>, Failure> {
    if databases.is_empty() {
        let failure = Failure::new(Code::NothingToCopy, "the source has no selected database");
        return Err(failure.fix("check the database patterns, and the account's privileges"));
    }
    let maintenance = selection.maintenance_database.as_deref();
    let maintenance = encode_component(maintenance.unwrap_or(template.target.default_database()));
    let patterns = template
        .reads_databases_as_schemas()
        .then(|| selection.to_url_option());
    let mut template = template.clone();
    if patterns.is_some() {
        qualify_patterns(&mut template);
    }
    let jobs = if patterns.is_some() {
        &databases[..1]
    } else {
        databases
    };
    Ok(Vec::from_iter(jobs.iter().map(|name| {
        let [source, target] = [&template.source, &template.target].map(|end| {
            end.with_database(name)
                .with_option(DATABASES_OPTION, patterns.as_deref())
        });
        let target = target.with_option(MAINTENANCE_OPTION, Some(&maintenance));
        (
            name.clone(),
            JobSpec {
                source,
                target,
                ..template.clone()
            },
        )
    })))
}
