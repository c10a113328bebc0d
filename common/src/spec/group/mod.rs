//! Job groups: ordinary jobs that one job file describes and one cutover switches.

pub mod merge;
pub mod server;
pub mod shards;

pub mod database_schemas;
pub mod expansion;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A job's place in its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    /// The name of the group.
    pub name: String,
    /// The job's position in `members`.
    pub index: usize,
    /// The names of all databases, shards or sources, one per job.
    pub members: Vec<String>,
    pub kind: GroupKind,
}

/// Smaller groups meet the goal of twice the downtime of one job, as measured with four shards.
const MANY_DATABASES_MIN: usize = 5;

/// The purpose of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupKind {
    /// Moves the databases of a server.
    Server(DatabaseSelection),
    /// Splits one database into shards.
    Split(ShardMap),
    /// Merges several databases into one.
    Merge(ShardMap),
}

/// The databases of a server that a group moves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseSelection {
    /// Glob patterns. An empty list includes all databases.
    pub include: Vec<String>,
    pub exclude: Vec<String>,
    /// The existing database through which the target's databases are created, if the URL names one.
    pub maintenance_database: Option<String>,
}

/// The assignment of rows to shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardMap {
    /// `None` for merged sources that are not shards.
    pub method: Option<ShardMethod>,
    /// The shard key of the tables that `keys` and `reference` do not match.
    pub key: Option<String>,
    /// The shard key for each table pattern.
    pub keys: BTreeMap<String, String>,
    /// Patterns of the tables that every shard holds in full.
    pub reference: Vec<String>,
    /// One entry per member.
    pub shards: Vec<ShardBounds>,
    /// Whether the user has allowed a merge into tables that already have rows.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_target_rows: bool,
    /// Whether the application keeps the auto-increment keys of a split's shards apart by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ignore_auto_increment: bool,
}

/// The function that maps a shard key to a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShardMethod {
    Hash,
    Modulo,
    Range,
    List,
}

/// The key values of one shard of a range or list map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardBounds {
    /// The inclusive lower bound.
    pub from: Option<ShardValue>,
    /// The exclusive upper bound.
    pub to: Option<ShardValue>,
    pub values: Vec<ShardValue>,
    /// Whether the shard takes the values that no list has.
    pub default: bool,
    /// Whether the shard takes NULL.
    pub nulls: bool,
}

/// A value of a shard key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub enum ShardValue {
    Integer(i64),
    Text(String),
}

impl GroupMember {
    /// Returns whether so many members share one pair of servers that the servers' CPUs, rather than
    /// round trips, determine the write downtime.
    pub fn has_many_databases(&self) -> bool {
        matches!(self.kind, GroupKind::Server(_)) && self.members.len() >= MANY_DATABASES_MIN
    }

    pub fn new(name: String, index: usize, members: Vec<String>, kind: GroupKind) -> GroupMember {
        GroupMember {
            name,
            index,
            members,
            kind,
        }
    }

    /// Returns the name of this member's database, shard or source.
    pub fn label(&self) -> &str {
        self.members.get(self.index).map_or("", String::as_str)
    }

    /// Returns the job name of the member at `index`: `GROUP.MEMBER`. If that is not a valid job name,
    /// it is shortened, and a hash keeps it distinct.
    pub fn job_name(&self, index: usize) -> String {
        let label = self.members.get(index).map_or("", String::as_str);
        let name = format!("{}.{label}", self.name);
        let valid = name.replace(
            |character: char| !character.is_ascii_alphanumeric() && !"-_.".contains(character),
            "_",
        );
        if valid == name && name.len() <= 64 {
            return name;
        }
        let hash = xxhash_rust::xxh3::xxh3_64(name.as_bytes());
        format!("{valid:.55}-{:08x}", hash as u32)
    }

    /// Returns whether this member runs the hooks and owns whatever the group has only once.
    pub fn is_primary(&self) -> bool {
        self.index == 0
    }
}
