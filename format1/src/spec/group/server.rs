//! The members of a group that moves a whole server.
//!
//! A member's target URL names the database through which its own is created. That option also
//! identifies the member, and the jobs derived from it, to code that has only a [`JobSpec`].

use super::DatabaseSelection;
use crate::base::glob_pattern::PatternSet;
use crate::engine::server_url::{MAINTENANCE_OPTION, ServerUrl};
use crate::spec::job::{Endpoint, JobSpec};

impl DatabaseSelection {
    pub fn selects(&self, database: &str) -> bool {
        (self.include.is_empty() || PatternSet::stored(&self.include).is_match(database))
            && !PatternSet::stored(&self.exclude).is_match(database)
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
            && self.reload.is_none()
            && self.source.engine() == self.target.engine()
    }

    /// Returns whether the primary of the job's group migrates all roles of the server. A failback
    /// does not, because the new server may have unrelated roles.
    pub fn migrates_server_roles(&self) -> bool {
        self.grants && self.migrates_database_settings() && self.reverse.is_none()
    }

    fn reads_databases_as_schemas(&self) -> bool {
        let engine = self.source.engine();
        engine == self.target.engine() && engine.is_some_and(|it| it.dialect().logs_whole_server())
    }
}

impl Endpoint {
    /// Returns the database through which this one is created, if the job creates it.
    pub fn maintenance_database(&self) -> Option<String> {
        ServerUrl::parse(&self.url)?.option(MAINTENANCE_OPTION)
    }
}
