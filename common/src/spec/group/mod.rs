//! Job groups: ordinary jobs that one job file describes and one cutover switches.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A job's place in its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupMember {
    /// The name of the group.
    pub name: String,
    /// The job's position in `members`.
    pub index: usize,
    /// The names of all databases, shards or sources, one per job.
    pub members: Vec<String>,
    pub kind: GroupKind,
}

/// The purpose of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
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
#[non_exhaustive]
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
#[non_exhaustive]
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
}

/// The function that maps a shard key to a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ShardMethod {
    Hash,
    Modulo,
    Range,
    List,
}

/// The key values of one shard of a range or list map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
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
#[non_exhaustive]
pub enum ShardValue {
    Integer(i64),
    Text(String),
}

impl GroupMember {
    pub fn new(name: String, index: usize, members: Vec<String>, kind: GroupKind) -> GroupMember {
        GroupMember {
            name,
            index,
            members,
            kind,
        }
    }

    /// Returns whether this member runs the hooks and owns whatever the group has only once.
    pub fn is_primary(&self) -> bool {
        self.index == 0
    }
}
