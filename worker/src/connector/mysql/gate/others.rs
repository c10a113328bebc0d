//! Detects writes to the target by clients other than the job, by scanning the target's binlog from
//! a position recorded when CDC started.

use common::id::{JobUid, Millis};
use common::schema::TableSchema;
use serde::{Deserialize, Serialize};

use super::super::binlog::log;
use super::super::binlog::position::{Place, Point};
use super::super::binlog::witness::{self, Heard, Tables};
use super::super::error::NO_SUCH_TABLE;
use super::super::fence;
use super::super::quote::database_of;
use super::super::session::{Duty, Host, Session};
use super::gates;
use crate::connector::changes::WATCHED;
use crate::connector::others::ago;
use crate::connector::{Error, GuardWork, Others, Result, Role};

/// The target's binlog position when CDC started. It is stored with the job's checkpoint.
#[derive(Debug, Serialize, Deserialize)]
struct Noted {
    /// The time at which the position was recorded, by the server's clock.
    since: Millis,
    place: String,
    /// The identity of the server that writes the binlog.
    identity: String,
    /// Whether this position replaced an earlier one that is no longer in the binlog.
    #[serde(default)]
    forgot: bool,
}

impl Noted {
    fn read(noted: Option<&str>) -> Option<(Noted, Point)> {
        let noted: Noted = serde_json::from_str(noted?).ok()?;
        let place = Point::parse(&noted.place)?;
        Some((noted, place))
    }
}

/// Returns a new baseline position to store, or `None` if the stored one is still valid or the
/// binlog is disabled. A purged position is replaced by the oldest available one.
pub async fn watch(host: &Host, noted: Option<&str>) -> Result<Option<String>> {
    let mut session = host.open(Role::Target, Duty::Read).await?;
    let before = Noted::read(noted);
    if let Some((noted, place)) = &before
        && log::check(&mut session, &Place::at(place.clone()), &noted.identity)
            .await
            .is_ok()
    {
        return Ok(None);
    }
    let Some(status) = log::status(&mut session).await? else {
        return Ok(None);
    };
    let identity = log::identity(&mut session).await?;
    let files = log::files(&mut session).await?;
    // Skip the file's four-byte magic number.
    let left = { files.into_iter().next() }.map(|file| Point::new(file.name, 4));
    let left = left.filter(|left| {
        let is_later = |(noted, place): &(Noted, Point)| {
            noted.identity == identity && place.order() < left.order()
        };
        before.as_ref().is_some_and(is_later)
    });
    let noted = Noted {
        since: now(&mut session).await?,
        place: left.unwrap_or(status.end).to_string(),
        identity,
        forgot: before.is_some(),
    };
    Ok(serde_json::to_string(&noted).ok())
}

/// Returns the current time by the server's clock, which binlog timestamps also use.
async fn now(session: &mut Session) -> Result<Millis> {
    let seconds = session.cell("SELECT UNIX_TIMESTAMP()").await?;
    let seconds: u64 = seconds.and_then(|text| text.parse().ok()).unwrap_or(0);
    Ok(Millis(seconds * 1_000))
}

/// Reports whether other clients have written to the job's tables since the baseline position.
pub async fn look(host: &Host, work: &GuardWork) -> Result<Others> {
    let mut session = super::open(host, work).await?;
    let began = now(&mut session).await?;
    let closed = format!(
        "SELECT 1 FROM {} WHERE job = '{}' AND closed = 1",
        gates(host),
        work.job
    );
    match session.row(&closed).await {
        Err(failed) if failed.number == NO_SUCH_TABLE => {}
        row => {
            if row?.is_some() {
                return Ok(Others::Shut);
            }
        }
    }
    let noted = noted(&mut session, host, &work.job).await?;
    let Some((noted, place)) = Noted::read(noted.as_deref()) else {
        let why = "this server's binlog position was not recorded when CDC started: binary logging \
             was off, the user lacks the REPLICATION CLIENT privilege, or no changes have \
             been applied since";
        return Ok(Others::Unknown(why.to_owned()));
    };
    let folds = session.cell("SELECT @@lower_case_table_names").await?;
    let names = work.tables.iter().map(|table| name(host, table));
    let tables = Tables::new(folds.as_deref() != Some("0"), names);
    let heard = witness::hear(host, &work.job, (&place, &noted.identity), &tables).await?;
    Ok(said(heard, &noted, began))
}

fn name(host: &Host, table: &TableSchema) -> (String, String) {
    let database = database_of(&host.database, table).to_owned();
    (database, table.name.clone())
}

async fn noted(session: &mut Session, host: &Host, job: &JobUid) -> Result<Option<String>> {
    match fence::find(session, &host.database).await? {
        Some(books) => {
            let noted = books.noted(session, job, WATCHED).await;
            noted.map_err(Error::from)
        }
        None => Ok(None),
    }
}

fn said(heard: Heard, noted: &Noted, Millis(now): Millis) -> Others {
    // Binlog timestamps have a resolution of one second.
    let at_least = |then: Millis| now.saturating_sub(then.0 + 1_000);
    let forgot = { heard.only_since }.or(noted.forgot.then_some(noted.since));
    let read = match heard.only_since {
        None => format!("since Sterna started monitoring it {}", ago(now, noted.since)),
        Some(since) => format!(
            "since {} (the earlier part is too large to scan)",
            ago(now, since)
        ),
    };
    match heard.last {
        None => {
            let by = format!("according to the server's binlog {read}");
            match forgot {
                None => Others::Nobody(by),
                Some(then) => Others::Lately(by, at_least(then)),
            }
        }
        Some((table, at)) => Others::Wrote {
            what: format!(
                "other clients have written to the job's tables, most recently to {table} {}; \
                 they wrote {} according to the server's binlog {read}",
                ago(now, at),
                times(heard.transactions)
            ),
            ago_ms: Some(at_least(at)),
            sure: true,
        },
    }
}

fn times(count: u64) -> String {
    match count {
        1 => "once".to_owned(),
        count => format!("{count} times"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .json::<Noted>("database/mysql_write_detection")
            .verify();
    }
}
