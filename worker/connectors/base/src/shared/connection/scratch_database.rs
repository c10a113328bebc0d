//! The scratch databases of a live drill, and the sessions of its write load. A connector refuses to
//! use a server's database in this way unless it has a name from [`scratch_name`].

use async_trait::async_trait;
use common::base::error_code::Code;
use common::base::id::JobUid;
use common::cutover::Side;

use crate::{Error, Result};

const PREFIX: &str = "sterna_drill_";
const UID_DIGITS: usize = 32;
/// The length of the part of the name that all databases of one side share. A session claims this part.
pub const CLAIM_LENGTH: usize = PREFIX.len() + UID_DIGITS + "_source".len();

/// A session that creates and drops scratch databases.
#[async_trait]
pub trait ScratchServer: Send {
    /// Creates an empty database, which counts as in use until this session ends.
    async fn create_database(&mut self, name: &str) -> Result<()>;

    /// Lists the account's databases, except those that a session has created and still uses.
    async fn unclaimed_databases(&mut self) -> Result<Vec<String>>;

    /// Drops a scratch database with its replication slots, if it exists.
    async fn drop_database(&mut self, name: &str) -> Result<()>;

    /// Lists the jobs that have metadata outside their databases.
    async fn jobs_with_metadata(&mut self) -> Result<Vec<JobUid>> {
        Ok(Vec::new())
    }
}

/// A session in a scratch database. Like an application, it is subject to write blocks.
#[async_trait]
pub trait ScratchSession: Send {
    /// Runs one statement, and returns the first column of its rows, which must hold integers.
    async fn run_sql(&mut self, sql: &str) -> Result<Vec<i64>>;
}

/// Returns the name of a scratch database on one side of a job or group.
pub fn scratch_name(job: &JobUid, side: Side, index: usize) -> String {
    match index {
        0 => format!("{PREFIX}{job}_{side}"),
        _ => format!("{PREFIX}{job}_{side}_{index}"),
    }
}

/// Returns the job of a scratch database. Fails for any other database.
pub fn scratch_job(name: &str) -> Result<JobUid> {
    let is_uid = |uid: &str| uid.len() == UID_DIGITS && uid.bytes().all(|b| b.is_ascii_hexdigit());
    let is_suffix = |suffix: &str| {
        let (side, index) = suffix.split_once('_').unwrap_or((suffix, "0"));
        side.parse::<Side>().is_ok() && index.parse::<u8>().is_ok()
    };
    match name.strip_prefix(PREFIX).and_then(|it| it.split_once('_')) {
        Some((uid, suffix)) if is_uid(uid) && is_suffix(suffix) => Ok(JobUid(uid.to_owned())),
        _ => {
            let what = format!("{name} is not a scratch database of a drill");
            Err(Error::permanent(Code::Usage, what))
        }
    }
}

/// Parses the first column of text rows.
pub fn parse_integers(rows: &[Vec<Option<String>>]) -> Result<Vec<i64>> {
    let values = rows
        .iter()
        .map(|row| row.first()?.as_ref()?.parse::<i64>().ok());
    let values: Option<Vec<i64>> = values.collect();
    values.ok_or_else(|| Error::permanent(Code::Internal, "a query did not return integers"))
}
