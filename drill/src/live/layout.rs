//! The databases of a live scenario, and the job or group that migrates them.
//!
//! On a side with N databases, a transaction belongs in the one whose index is its id modulo N.

use cli::{DrillRunArgs, Result};
use common::base::error_code::{Code, Failure};
use common::cutover::Side;
use common::engine::server_url::ServerUrl;
use common::spec::group::expansion::GroupSpec;
use common::spec::group::{DatabaseSelection, GroupKind, ShardBounds, ShardMap, ShardMethod};
use common::spec::job::{Endpoint, JobSpec};

use super::SIDES;
use crate::databases::{Databases, file_path};

/// The name of every scenario's group, from which the cleanup derives the uids of its members.
pub const GROUP_NAME: &str = "drill";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    Job,
    /// A group that moves this many databases.
    Server(usize),
    /// A group that splits one database into this many shards.
    Split(usize),
}

/// The scratch databases of both sides.
pub struct LiveDatabases {
    pub layout: Layout,
    /// The first database of each side.
    pub first: Databases,
    pub endpoints: [Vec<Endpoint>; 2],
}

impl Layout {
    pub fn from_args(args: &DrillRunArgs, servers: &Databases) -> Result<Layout> {
        let layout = match (args.databases, args.shards) {
            (Some(count), _) => Layout::Server(count.into()),
            (_, Some(count)) => Layout::Split(count.into()),
            _ => return Ok(Layout::Job),
        };
        if SIDES
            .iter()
            .any(|side| file_path(servers.endpoint(*side)).is_some())
        {
            let what = "--databases and --shards need a database server on both sides";
            return Err(Failure::new(Code::Usage, what));
        }
        Ok(layout)
    }

    /// Returns the number of databases on a side.
    pub fn databases(self, side: Side) -> usize {
        match (self, side) {
            (Layout::Server(count), _) | (Layout::Split(count), Side::Target) => count,
            _ => 1,
        }
    }

    /// Returns the number of databases that move, or of shards.
    pub fn members(self) -> i64 {
        self.databases(Side::Target) as i64
    }
}

impl LiveDatabases {
    /// Expands `spec`, a job for the first databases. Only the last shard keeps the address of its
    /// target, so that cutting that relay leaves the other shards reachable.
    pub fn jobs(&self, spec: JobSpec) -> Result<Vec<JobSpec>> {
        let targets = &self.endpoints[Side::Target as usize];
        let urls = targets
            .iter()
            .filter_map(|target| ServerUrl::parse(&target.url));
        let names = Vec::from_iter(urls.map(|url| url.database()));
        match self.layout {
            Layout::Job => Ok(vec![spec]),
            Layout::Server(_) => {
                let mut selection = DatabaseSelection::default();
                selection.include.push(format!("{}*", names[0]));
                GroupSpec::new(GroupKind::Server(selection), Vec::new()).expand(&spec, &names)
            }
            Layout::Split(count) => {
                let mut map = ShardMap::default();
                map.keys
                    .insert("drill_totals".to_owned(), "lane".to_owned());
                map.keys
                    .insert("drill_generated".to_owned(), "home".to_owned());
                map.method = Some(ShardMethod::Modulo);
                map.key = Some("id".to_owned());
                map.shards = vec![ShardBounds::default(); count];
                let mut shards = targets.clone();
                shards[count - 1] = with_database(&spec.target, &names[count - 1])?;
                let shards = (0..count).map(|index| index.to_string()).zip(shards);
                GroupSpec::new(GroupKind::Split(map), shards.collect()).expand(&spec, &[])
            }
        }
    }
}

pub fn with_database(server: &Endpoint, name: &str) -> Result<Endpoint> {
    let invalid = || Failure::new(Code::Usage, "the URL does not name a database server");
    Ok(Endpoint {
        url: ServerUrl::parse(&server.url)
            .ok_or_else(invalid)?
            .with_database(name),
        password: server.password.clone(),
    })
}
