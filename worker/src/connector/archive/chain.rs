//! Resolves the target time or change log position of a point-in-time restore to a backup and the
//! number of its transactions to apply.

use std::collections::BTreeMap;
use std::sync::Arc;

use common::archive::{Kind, Moment, Selection, is_backup_name};
use common::change::{LogOrder, Position};
use common::code::Code;
use common::engine::archive::{Named, Part, Until};
use common::schema::{CellForm, Engine};

use super::bucket::Bucket;
use super::decode::{self, Wanted};
use super::engine_formats::engine_formats;
use super::fold::rows;
use super::layout::Layout;
use super::shelf::{self, Link, State, Summary};
use super::sink::blocking;
use crate::connector::{Error, Result};

/// Maximum number of backup chains listed in an error message.
const NAMED_MAX: usize = 3;

/// Commit time and change log position of a source transaction.
struct Committed {
    at: Moment,
    order: LogOrder,
}

/// A recovery target in a form that can be compared with backups and transactions.
#[derive(Clone, Copy)]
enum Asked {
    Time(Moment),
    Order(LogOrder),
}

impl Asked {
    fn of(until: &Until, engine: Engine) -> Result<Asked> {
        match until {
            Until::Time(time) => Ok(Asked::Time(*time)),
            Until::Position(text) => {
                let order = (engine_formats(engine).order)(text);
                order.map(Asked::Order).ok_or_else(|| {
                    let what = format!(
                        "{text:?} is not a valid {} change log position; run `sterna backup \
                         show` to see the positions of a backup",
                        engine.title()
                    );
                    Error::permanent(Code::Usage, what)
                })
            }
        }
    }

    /// Returns whether this point is at or after the end of a backup.
    fn is_after(self, until: Moment, to: Option<&Position>) -> bool {
        match self {
            Asked::Time(time) => until <= time,
            Asked::Order(order) => to.is_some_and(|to| to.order <= order),
        }
    }

    /// Returns whether this point is at or before the end of a backup, so that its chain has all
    /// earlier transactions.
    fn is_within(self, until: Moment, to: Option<&Position>) -> bool {
        match self {
            Asked::Time(time) => time <= until,
            Asked::Order(order) => to.is_some_and(|to| order <= to.order),
        }
    }

    fn is_before(self, one: &Committed) -> bool {
        match self {
            Asked::Time(time) => time < one.at,
            Asked::Order(order) => order < one.order,
        }
    }
}

/// Finds the backup that covers `until` and returns its name in the format of [`Named`].
pub async fn as_of(archive: &Bucket, until: &Until, wanted: &Selection) -> Result<String> {
    if archive.name().is_some_and(is_backup_name) {
        let links = shelf::chain(archive, "").await?;
        let asked = Asked::of(until, engine_of(&links))?;
        let found = cut(&links, asked).await?;
        let spans = Some(span(&links)).filter(|_| links.len() > 1);
        return found.ok_or_else(|| outside(archive, until, spans.as_slice()));
    }
    let found = shelf::backups(archive).await?;
    let whole: BTreeMap<&str, &Summary> = { found.iter() }
        .filter_map(|found| match &found.state {
            State::Whole(summary) => Some((found.name.as_str(), &**summary)),
            _ => None,
        })
        .collect();
    let covering = shelf::choice::covering(archive, &whole, wanted).await?;
    let skipped = whole
        .iter()
        .rev()
        .find(|(name, one)| one.kind == Kind::Incremental && !covering.contains_key(*name));
    let skipped = skipped.map(|(name, _)| *name);
    let whole = covering;
    let Some((_, newest)) = whole.last_key_value() else {
        // Fails with the reason why no backup qualifies.
        shelf::choice::for_restore(archive, wanted).await?;
        return Err(outside(archive, until, &[]));
    };
    let asked = Asked::of(until, newest.source.engine)?;
    let mut candidate = None;
    for (name, summary) in &whole {
        let fits = summary.kind == Kind::Incremental
            && (summary.source.identity == newest.source.identity
                || matches!(asked, Asked::Time(_)))
            && first(&whole, name).is_some_and(|full| asked.is_after(full.until, full.to.as_ref()));
        if fits {
            candidate = Some(*name);
            if asked.is_within(summary.until, summary.to.as_ref()) {
                break;
            }
        }
    }
    if let Some(name) = candidate
        && let Some(found) = cut(&shelf::chain(archive, name).await?, asked).await?
    {
        return Ok(found);
    }
    if let Some(name) = skipped {
        let what = format!(
            "cannot restore to {until}: no backup chain covers that point and has all \
             requested data; the chain of {name} is a partial backup"
        );
        return Err(Error::permanent(Code::AmbiguousBackup, what));
    }
    let mut spans = Vec::new();
    for (name, summary) in whole.iter().rev() {
        let is_last = !whole
            .values()
            .any(|other| other.parent.as_deref() == Some(*name));
        if summary.kind == Kind::Incremental && is_last && spans.len() < NAMED_MAX {
            spans.push(span(&shelf::chain(archive, name).await?));
        }
    }
    Err(outside(archive, until, &spans))
}

/// Returns the full backup that starts the chain of `name`, or `None` if the chain is broken.
pub fn first<'a>(whole: &BTreeMap<&str, &'a Summary>, name: &str) -> Option<&'a Summary> {
    let mut found = *whole.get(name)?;
    // Bound the loop in case the parent links form a cycle.
    for _ in 0..whole.len() {
        match &found.parent {
            Some(parent) => found = *whole.get(parent.as_str())?,
            None => return Some(found),
        }
    }
    None
}

fn engine_of(links: &[Link]) -> Engine {
    let last = links.last();
    last.map_or(Engine::ALL[0], |last| last.manifest.source.engine)
}

/// Formats the range of times and positions to which a chain can be restored.
fn span(links: &[Link]) -> String {
    let place = |link: &Link| match &link.manifest.to {
        Some(to) => format!("{} ({})", link.manifest.until(), to.shown()),
        None => link.manifest.until().to_string(),
    };
    let ends = [links.first(), links.last()].into_iter().flatten();
    ends.map(place).collect::<Vec<_>>().join(" to ")
}

fn outside(archive: &Bucket, until: &Until, spans: &[String]) -> Error {
    let what = match spans {
        [] => format!(
            "archive {} has no incremental backups, which a point-in-time restore to {until} \
             requires; run `sterna backup list` to see the available backups",
            archive.url()
        ),
        _ => format!(
            "archive {} can be restored to any point from {}, which does not include {until}",
            archive.url(),
            spans.join(", or from ")
        ),
    };
    Error::permanent(Code::NoSuchBackup, what)
}

/// Returns the backup and transaction at which a restore to `asked` must stop, or `None` if the
/// chain does not cover that point.
async fn cut(links: &[Link], asked: Asked) -> Result<Option<String>> {
    let [full, .., last] = links else {
        // A full backup alone covers no time range: transactions may have committed between its
        // last change and its completion.
        return Ok(None);
    };
    if !asked.is_after(full.manifest.until(), full.manifest.to.as_ref()) {
        return Ok(None);
    }
    let mut at = full.manifest.until();
    for link in &links[1..] {
        for (transactions, one) in (0..).zip(committed(link).await?) {
            if asked.is_before(&one) {
                if let Asked::Time(time) = asked {
                    at = time;
                }
                let at = at.to_string();
                let part = Some(Part {
                    transactions,
                    at: &at,
                });
                let backup = &link.name;
                return Ok(Some(Named { backup, part }.to_string()));
            }
            at = at.max(one.at);
        }
    }
    let is_covered = asked.is_within(last.manifest.until(), last.manifest.to.as_ref());
    Ok(is_covered.then(|| last.name.clone()))
}

/// Reads the transaction list of an incremental backup, in commit order.
async fn committed(link: &Link) -> Result<Vec<Committed>> {
    let layout = Arc::new(Layout::of_transactions()?);
    let place = |name: &str| layout.columns.iter().position(|column| column.name == name);
    let columns: Vec<usize> = ["at", "file", "offset"]
        .into_iter()
        .filter_map(place)
        .collect();
    let mut all = Vec::new();
    for object in &link.manifest.transactions {
        let data = link.folder.read(&object.stored).await?;
        let (layout, path) = (Arc::clone(&layout), object.stored.path.clone());
        let wanted = Wanted {
            form: CellForm::Canonical,
            columns: columns.clone(),
        };
        let some = blocking(move || {
            let (mut some, mut damaged) = (Vec::new(), false);
            decode::rows(&layout, &wanted, &path, data, &mut |batch| {
                for row in rows(&batch) {
                    match read(&row) {
                        Some(one) => some.push(one),
                        None => damaged = true,
                    }
                }
                !damaged
            })?;
            if damaged {
                let what = format!("{path} is not a valid transaction list");
                Err(Error::permanent(Code::ArchiveDamaged, what))
            } else {
                Ok(some)
            }
        });
        all.extend(some.await?);
    }
    Ok(all)
}

fn read(row: &[Option<&[u8]>]) -> Option<Committed> {
    let text = |at: usize| std::str::from_utf8((*row.get(at)?)?).ok();
    Some(Committed {
        at: text(0)?.parse().ok()?,
        order: LogOrder(text(1)?.parse().ok()?, text(2)?.parse().ok()?),
    })
}

#[cfg(test)]
pub mod tests {
    use bytes::Bytes;
    use common::archive::{Manifest, SCHEMA, Source};

    use super::*;

    const FULL: &str = "2026-12-18T160000Z-00000001";
    const NEXT: &str = "2026-12-18T170000Z-00000002";

    fn time(text: &str) -> Moment {
        text.parse().expect("a time")
    }

    /// Creates an empty backup of a source whose clock is behind the worker's clock.
    pub async fn make(archive: &Bucket, name: &str, parent: Option<&str>, until: &str) {
        let folder = archive.within(name);
        let schema = folder.write(SCHEMA, Bytes::from_static(b"{}")).await;
        let kind = match parent {
            None => Kind::Full,
            Some(_) => Kind::Incremental,
        };
        let manifest = Manifest {
            format: kind.format(),
            sterna: "0".to_owned(),
            kind,
            parent: parent.map(str::to_owned),
            job: name.to_owned(),
            began: time("2026-12-18 17:00"),
            ended: time("2026-12-18 17:00"),
            source: Source {
                engine: Engine::ALL[0],
                version: String::new(),
                identity: None,
                database: None,
                scope: None,
            },
            from: parent.map(|_| Position::default()),
            to: Some(Position::default()),
            until: Some(time(until)),
            schema: schema.expect("written"),
            tables: Vec::new(),
            transactions: Vec::new(),
            notes: Vec::new(),
        };
        shelf::publish(&folder, &manifest).await.expect("the manifest is published");
    }

    #[tokio::test]
    async fn moments_are_those_of_the_source_s_clock() {
        let place = tempfile::tempdir().expect("a folder");
        let archive = Bucket::in_folder(place.path());
        make(&archive, FULL, None, "2026-12-18 15:00").await;
        make(&archive, NEXT, Some(FULL), "2026-12-18 16:00").await;
        for (asked, is_known) in [("14:59", false), ("15:30", true), ("16:01", false)] {
            let until = Until::Time(time(&format!("2026-12-18 {asked}")));
            let found = as_of(&archive, &until, &Selection::default()).await;
            let found = found.map_err(|error| error.failure.code);
            let expected = if is_known {
                Ok(NEXT.to_owned())
            } else {
                Err(Code::NoSuchBackup)
            };
            assert_eq!(found, expected, "{asked}");
        }
    }
}
