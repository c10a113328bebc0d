//! `sterna backup prune`: removes expired backups, abandoned unfinished backups and stray files.
//!
//! Backups are removed newest first, so an interruption never leaves an incremental backup without
//! its parent.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use common::archive::retain::Keep;
use common::archive::{is_of_job, taken_at};
use common::id::{JobUid, Millis};
use common::state::Phase;
use common::status::API_VERSION;
use serde_json::{Value, json};
use worker::connector::Role;
use worker::connector::archive::shelf::{Remnant, Shelved, State};
use worker::connector::archive::{Bucket, shelf};

use super::open;
use super::retention::{Inventory, Reasons};
use crate::cli::{CLUSTER, Global, Output, PruneArgs};
use crate::client::Client;
use crate::error::Result;
use crate::run::consent;
use crate::{output, state_dir};

/// Time for which the marker of an abandoned backup is kept, in case its job still tries to resume.
const NOTE_KEPT: Duration = Duration::from_secs(30 * 86_400);

/// The action that pruning takes for one backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Stays,
    /// Delete a complete backup, or the expired marker of an abandoned one.
    Goes,
    /// Mark an unfinished backup as abandoned, so that no job can finish it, and delete its files.
    GivenUp,
    /// Delete the remaining files of a backup that was abandoned earlier.
    Swept,
}

struct Decided {
    name: String,
    fate: Fate,
    why: String,
    bytes: u64,
    /// Files to delete from a retained backup's directory because its manifest does not list them.
    strays: Vec<String>,
}

pub async fn run(args: PruneArgs, global: &Global) -> Result<u8> {
    let archive = open(&args.archive)?;
    archive
        .reach(Role::Source)
        .await
        .map_err(|error| error.failure)?;
    let found = shelf::backups(&archive)
        .await
        .map_err(|error| error.failure)?;
    let owners = owners(&found, global).await?;
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let now = Millis(u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
    let (keep, mut inventory) = (keep(&args), Inventory::new(&found));
    if !keep.is_empty() {
        inventory.inspect(&archive, &keep, args.verify_all).await?;
    }
    for name in inventory.unrestorable() {
        output::note(
            false,
            &format!("warning: backup {name} is damaged; see `sterna backup check`"),
        );
    }
    let mut decided = decide(
        &found,
        &keep,
        &inventory.reasons(&keep),
        &owners,
        now,
        args.unfinished_after,
    );
    for (found, one) in found.iter().zip(&mut decided) {
        if one.fate == Fate::Stays && matches!(found.state, State::Whole(_)) {
            find_strays(&archive, one, now, args.unfinished_after).await?;
        }
    }
    confirm_minutes(&args, &decided).await?;
    if !args.dry_run {
        // Process the newest backup first. Newly abandoned backups keep their marker.
        for one in decided.iter().rev() {
            act(&archive, one, now).await?;
        }
    }
    tell(&decided, &archive, &args, global)?;
    Ok(0)
}

/// Warns that `6m` means minutes, and asks at a terminal before that removes a backup.
async fn confirm_minutes(args: &PruneArgs, decided: &[Decided]) -> Result<()> {
    let Some(within) = args.keep_within.filter(|within| within.is_ambiguous) else {
        return Ok(());
    };
    let warning = format!(
        "warning: --keep-within keeps {} minutes: `m` means minutes, not months. Write `months` or `min` to be explicit",
        within.duration.as_secs() / 60
    );
    output::note(false, &warning);
    let removed = decided.iter().filter(|one| one.fate == Fate::Goes).count();
    if args.dry_run || removed == 0 {
        return Ok(());
    }
    consent::agreed(&format!(
        "Remove {removed} of {} backups? Type yes:",
        decided.len()
    ))
    .await
}

fn keep(args: &PruneArgs) -> Keep {
    let within = args.keep_within.unwrap_or_default().duration.as_millis();
    Keep {
        last: args.keep_last,
        hourly: args.keep_hourly,
        daily: args.keep_daily,
        weekly: args.keep_weekly,
        monthly: args.keep_monthly,
        yearly: args.keep_yearly,
        within_ms: u64::try_from(within).unwrap_or(u64::MAX),
    }
}

/// Describes the jobs that can still resume an unfinished backup, keyed by backup name.
async fn owners(found: &[Shelved], global: &Global) -> Result<BTreeMap<String, String>> {
    let is_open = |found: &&Shelved| matches!(found.state, State::Unfinished(_));
    let open: Vec<&str> = found
        .iter()
        .filter(is_open)
        .map(|found| found.name.as_str())
        .collect();
    let mut owners = BTreeMap::new();
    if open.is_empty() {
        return Ok(owners);
    }
    for name in &open {
        let is_its = |uid: &str| is_of_job(name, &JobUid(uid.to_owned()));
        if let Some(known) = state_dir::unfinished(is_its) {
            let (source, target) = (known.source, known.target);
            let way =
                format!("resume it with `sterna clone {source} {target}`, or add --cancel to \
                     abandon it");
            owners.insert((*name).to_owned(), way);
        }
    }
    if global.cluster == [CLUSTER] {
        // The user did not specify a cluster.
        return Ok(owners);
    }
    let client = Client::new(&global.cluster)?;
    for line in client.jobs().await?.jobs {
        if matches!(line.phase, Phase::Completed | Phase::Cancelled) {
            continue;
        }
        let job = JobUid(client.job(&line.job).await?.uid);
        if let Some(name) = open.iter().find(|name| is_of_job(name, &job)) {
            owners.insert(
                (*name).to_owned(),
                format!("cluster job {} is creating it", line.job),
            );
        }
    }
    Ok(owners)
}

fn decide(
    found: &[Shelved],
    keep: &Keep,
    reasons: &Reasons,
    owners: &BTreeMap<String, String>,
    now: Millis,
    unfinished_after: Duration,
) -> Vec<Decided> {
    // A backup with an unreadable manifest may be based on any older backup.
    let is_unreadable = |found: &&Shelved| matches!(found.state, State::Unreadable(_));
    let unreadable = found
        .iter()
        .filter(is_unreadable)
        .map(|found| &found.name)
        .max();
    let patience = u64::try_from(unfinished_after.as_millis()).unwrap_or(u64::MAX);
    let one = |found: &Shelved| {
        let (fate, why, bytes) = match &found.state {
            State::Whole(summary) => {
                let based = unreadable.filter(|other| *other > &found.name);
                let (fate, why) = match (reasons.get(&found.name), based) {
                    _ if keep.is_empty() => (Fate::Stays, "no retention rule was specified".to_owned()),
                    (Some(why), _) => (Fate::Stays, why.join(", ")),
                    (None, Some(other)) => (
                        Fate::Stays,
                        format!("backup {other} is unreadable and may be based on this one"),
                    ),
                    (None, None) => (Fate::Goes, "no retention rule keeps it".to_owned()),
                };
                (fate, why, summary.bytes)
            }
            State::Unreadable(failure) => (Fate::Stays, failure.code.title().to_owned(), 0),
            State::Unfinished(rest) => {
                let (fate, why) = match owners.get(&found.name) {
                    Some(owner) => (Fate::Stays, format!("unfinished: {owner}")),
                    None => unfinished(&found.name, rest, now, patience),
                };
                (fate, why, rest.bytes)
            }
            State::GivenUp(at, rest) => {
                let is_old = now.since(at.0) > NOTE_KEPT.as_millis() as u64;
                match (rest.objects, is_old) {
                    (0, false) => (Fate::Stays, "marker of an abandoned backup".to_owned(), 0),
                    (0, true) => (Fate::Goes, "expired marker of an abandoned backup".to_owned(), 0),
                    _ => (Fate::Swept, "leftover files of an abandoned backup".to_owned(), rest.bytes),
                }
            }
        };
        Decided {
            name: found.name.clone(),
            fate,
            why,
            bytes,
            strays: Vec::new(),
        }
    };
    found.iter().map(one).collect()
}

/// Chooses the action for an unfinished backup without a known job, from the time of its last
/// write.
fn unfinished(name: &str, rest: &Remnant, now: Millis, patience_ms: u64) -> (Fate, String) {
    let written = rest.written.or_else(|| taken_at(name)).unwrap_or(now);
    let still = Duration::from_millis(now.since(written));
    let ago = output::duration(still);
    if now.since(written) > patience_ms {
        (
            Fate::GivenUp,
            format!("unfinished, last written to {ago} ago"),
        )
    } else {
        (
            Fate::Stays,
            format!("unfinished, last written to {ago} ago: a job may still be running"),
        )
    }
}

/// Finds files in a complete backup's directory that its manifest does not list. Skips recent
/// files, which another process may still be writing or cleaning up.
async fn find_strays(
    archive: &Bucket,
    one: &mut Decided,
    now: Millis,
    unfinished_after: Duration,
) -> Result<()> {
    let folder = archive.within(&one.name);
    let found = async {
        match shelf::finished(&folder).await? {
            Some(manifest) => shelf::strays(&folder, &manifest).await,
            None => Ok(Vec::new()),
        }
    };
    let mut strays = found.await.map_err(|error| error.failure)?;
    strays.retain(|entry| Duration::from_millis(now.since(entry.modified)) > unfinished_after);
    if strays.is_empty() {
        return Ok(());
    }
    let bytes: u64 = strays.iter().map(|entry| entry.bytes).sum();
    let (count, size) = (strays.len(), output::bytes(bytes));
    one.why = format!(
        "{}; pruning {count} stray files ({size}) that are not in its manifest",
        one.why
    );
    one.strays = strays.into_iter().map(|entry| entry.path).collect();
    Ok(())
}

async fn act(archive: &Bucket, one: &Decided, now: Millis) -> Result<()> {
    let name = &one.name;
    let done = async {
        match one.fate {
            Fate::Stays if one.strays.is_empty() => Ok(()),
            Fate::Stays => archive.within(name).remove(one.strays.clone()).await,
            Fate::Goes => shelf::delete(archive, name).await,
            Fate::Swept => shelf::sweep(archive, name).await,
            // If a job finishes the backup concurrently, the backup is kept.
            Fate::GivenUp => {
                if shelf::give_up(archive, name, now).await? {
                    shelf::sweep(archive, name).await
                } else {
                    Ok(())
                }
            }
        }
    };
    done.await.map_err(|error| error.failure)
}

fn tell(decided: &[Decided], archive: &Bucket, args: &PruneArgs, global: &Global) -> Result<()> {
    let goes = |one: &&Decided| one.fate != Fate::Stays;
    let gone: Vec<&Decided> = decided.iter().filter(goes).collect();
    let bytes = gone.iter().map(|one| one.bytes).sum();
    if global.output == Output::Json {
        let line = |one: &Decided| {
            json!({
                "backup": one.name, "removed": one.fate != Fate::Stays, "why": one.why,
                "bytes": one.bytes,
            })
        };
        return output::json(&json!({
            "api_version": API_VERSION, "archive": archive.url(), "dry_run": args.dry_run,
            "backups": decided.iter().map(line).collect::<Vec<Value>>(), "bytes_removed": bytes,
        }));
    }
    let word = |one: &Decided| match (one.fate, args.dry_run) {
        (Fate::Stays, _) => "kept",
        (_, true) => "would be removed",
        (_, false) => "removed",
    };
    let rows = decided.iter().map(|one| {
        vec![
            one.name.clone(),
            word(one).to_owned(),
            output::bytes(one.bytes),
            one.why.clone(),
        ]
    });
    let table = output::table(&["BACKUP", "", "#SIZE", "WHY"], rows.collect());
    let (count, size) = (gone.len(), output::bytes(bytes));
    let sum = if args.dry_run {
        format!("dry run: {count} would be removed, {size}; nothing was removed")
    } else {
        format!("{count} removed, {size}")
    };
    output::line(&format!("{table}\n\n{sum}"))
}

#[cfg(test)]
mod tests {
    use common::archive::{Kind, Moment, Source};
    use common::code::{Code, Failure};
    use common::schema::Engine;
    use worker::connector::archive::shelf::Summary;

    use super::*;

    fn name(day: u32) -> String {
        format!("2026-12-{day:02}T020000Z-00000001")
    }

    fn whole(day: u32) -> Shelved {
        let summary = Summary {
            kind: Kind::Full,
            parent: None,
            job: JobUid("1".to_owned()),
            began: Moment::default(),
            ended: Moment::default(),
            until: Moment::default(),
            source: Source {
                engine: Engine::Sqlite,
                version: "3".to_owned(),
                identity: None,
                database: None,
                scope: None,
            },
            to: None,
            tables: 1,
            rows: 1,
            bytes: 10,
        };
        Shelved {
            name: name(day),
            state: State::Whole(Box::new(summary)),
        }
    }

    fn fates(found: &[Shelved], keep: &Keep, owners: &[String]) -> Vec<Fate> {
        let now: Moment = "2026-12-20".parse().expect("a day");
        let owners = owners
            .iter()
            .map(|name| (name.clone(), "somebody".to_owned()))
            .collect();
        let day = Duration::from_secs(86_400);
        let decided = decide(
            found,
            keep,
            &Inventory::new(found).reasons(keep),
            &owners,
            now.0,
            day,
        );
        decided.iter().map(|one| one.fate).collect()
    }

    #[test]
    fn without_a_rule_no_whole_backup_goes() {
        let found = [whole(1), whole(2)];
        let none = Keep::default();
        assert_eq!(fates(&found, &none, &[]), [Fate::Stays, Fate::Stays]);
        let last = Keep {
            last: 1,
            ..Keep::default()
        };
        assert_eq!(fates(&found, &last, &[]), [Fate::Goes, Fate::Stays]);
    }

    #[test]
    fn what_would_be_restored_stays_however_early_it_began() {
        let mut found = [whole(1), whole(2), whole(3)];
        if let State::Whole(summary) = &mut found[1].state {
            summary.until = Moment(Millis(7));
        }
        let last = Keep {
            last: 1,
            ..Keep::default()
        };
        let fates = fates(&found, &last, &[]);
        assert_eq!(fates, [Fate::Goes, Fate::Stays, Fate::Stays]);
    }

    #[test]
    fn what_an_unfinished_one_goes_on_from_stays() {
        let rest = Remnant {
            parent: Some(name(1)),
            ..Remnant::default()
        };
        let unfinished = Shelved {
            name: name(4),
            state: State::Unfinished(rest),
        };
        let found = [whole(1), whole(2), whole(3), unfinished];
        let last = Keep {
            last: 1,
            ..Keep::default()
        };
        let fates = fates(&found, &last, &[name(4)]);
        assert_eq!(fates, [Fate::Stays, Fate::Goes, Fate::Stays, Fate::Stays]);
    }

    #[test]
    fn one_that_can_t_be_read_holds_what_it_may_be_based_on() {
        let newer = Shelved {
            name: name(3),
            state: State::Unreadable(Failure::new(Code::ArchiveNewer, "format 2")),
        };
        let found = [whole(1), whole(2), newer, whole(4), whole(5)];
        let last = Keep {
            last: 1,
            ..Keep::default()
        };
        use Fate::{Goes, Stays};
        assert_eq!(
            fates(&found, &last, &[]),
            [Stays, Stays, Stays, Goes, Stays]
        );
    }

    #[test]
    fn an_unfinished_one_goes_only_if_nobody_is_at_work() {
        let unfinished = |day: u32, written: &str| {
            let at: Moment = written.parse().expect("a time");
            let rest = Remnant {
                objects: 3,
                bytes: 30,
                written: Some(at.0),
                parent: None,
            };
            Shelved {
                name: name(day),
                state: State::Unfinished(rest),
            }
        };
        let found = [
            unfinished(1, "2026-12-02"),
            unfinished(2, "2026-12-19 23:00"),
            unfinished(3, "2026-12-04"),
        ];
        let fates = fates(&found, &Keep::default(), &[name(3)]);
        assert_eq!(fates, [Fate::GivenUp, Fate::Stays, Fate::Stays]);
    }
}
