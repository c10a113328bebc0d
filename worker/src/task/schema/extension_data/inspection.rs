//! Decides before planning which extension tables a job carries, by merging them in a transaction that
//! is rolled back. For a verification, compares them.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use common::base::error_code::{Code, ErrorClass};
use common::cutover::Side;
use common::schema::SchemaObject;
use common::schema::inventory::{Consequence, Disposition, Item, Reason};
use common::spec::job::{JobPurpose, JobSpec};
use connector_base::api::extension_data::{
    ALL_ROWS, Contents, ExtensionReader, ExtensionTable, OBJECT_KIND,
};
use connector_base::{Connector, Error, Result, Role};

use super::{
    ITEM_KIND, Pass, is_excluded, is_stable, object, open_reader, renames_schemas, table_merge,
};

fn has_tables(objects: &[SchemaObject]) -> bool {
    objects.iter().any(|object| object.kind == OBJECT_KIND)
}

/// A database and its inspected objects.
type Inspected<'a> = (&'a dyn Connector, &'a mut Vec<SchemaObject>);

/// Accounts for the extension tables that have rows, and makes the omitted ones optional.
pub(crate) async fn run(
    (source, target): (Inspected<'_>, Inspected<'_>),
    spec: &JobSpec,
) -> Result<Vec<Item>> {
    let items = list_tables(
        source.0,
        target.0,
        spec,
        source.1,
        spec.moves_rows() && !spec.target.is_assumed_empty(),
    )
    .await?;
    for table in source
        .1
        .iter_mut()
        .filter(|object| object.kind == OBJECT_KIND)
    {
        table.optional = items.iter().any(|item| {
            item.disposition != Disposition::Migrated
                && item.kind == ITEM_KIND
                && item.name == table.name
        });
    }
    add_digests(source, target, spec).await?;
    Ok(items)
}

/// Without `tries_merges`, lists only the exclusions and omissions that are known without a merge.
pub(crate) async fn list_tables(
    source: &dyn Connector,
    target: &dyn Connector,
    spec: &JobSpec,
    objects: &[SchemaObject],
    tries_merges: bool,
) -> Result<Vec<Item>> {
    let mut items = Vec::new();
    if !has_tables(objects) || spec.has_parent() || spec.from.is_some() {
        return Ok(items);
    }
    let mut reader = open_reader(source, Role::Source).await?;
    let mut tried = Vec::new();
    for table in reader.tables() {
        let exists = objects
            .iter()
            .any(|object| object.kind == OBJECT_KIND && object.name == table.name);
        if !exists || table.has_rows == Some(false) {
            continue;
        }
        if is_excluded(spec, &table) {
            let note = format!("{ITEM_KIND} {} is excluded", table.name);
            items.push(Item::excluded(ITEM_KIND, &table.name).with_note(note));
        } else if target.extension_data().is_err() {
            items.push(omitted(
                spec,
                &table,
                Reason::NoEquivalent,
                Reason::NoEquivalent.describe(),
            ));
        } else if table.has_rows.is_none() {
            let why = "the source's account needs SELECT on it, and BYPASSRLS if it has row-level security";
            items.push(omitted(spec, &table, Reason::MissingPrivilege, why));
        } else {
            tried.push(table);
        }
    }
    if renames_schemas(spec) {
        if tries_merges && spec.source.is_archive() && !spec.target.is_archive() {
            let withheld = withhold_existing(&mut *reader, target, spec, &mut tried);
            items.extend(Box::pin(withheld).await?);
        }
        let stable = tried.iter().filter(|table| is_stable(table));
        items.extend(stable.map(unmapped_names));
    }
    if tried.is_empty() || !tries_merges {
        return Ok(items);
    }
    if !spec.target.is_archive() {
        let with_foreign_jobs = tried.iter().filter(|table| table.has_foreign_jobs);
        items.extend(with_foreign_jobs.map(foreign_jobs));
        items.extend(tried.iter().filter_map(undated_rows));
        items.extend(tried.iter().filter_map(undated_jobs));
        items.extend(try_merges(&mut *reader, target, spec, objects, &tried).await?);
    }
    // An earlier omission of the same table takes precedence.
    items.extend(
        tried
            .iter()
            .map(|table| Item::migrated(ITEM_KIND, &table.name)),
    );
    Ok(items)
}

/// Removes from `tables` those that the target already has, and accounts for them. Their rows describe
/// the original schemas, which a restore into other schemas must not affect.
async fn withhold_existing(
    archive: &mut dyn ExtensionReader,
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &mut Vec<ExtensionTable>,
) -> Result<Vec<Item>> {
    const WHY: &str =
        "a restore that maps schemas does not change the target's existing extensions";
    let mut items = Vec::new();
    if tables.is_empty() {
        return Ok(items);
    }
    let mut reader = open_reader(target, Role::Target).await?;
    for existing in reader.tables() {
        let Some(at) = tables.iter().position(|table| table.name == existing.name) else {
            continue;
        };
        let table = tables.remove(at);
        let differs = is_stable(&table)
            && (existing.has_rows != Some(true)
                || digest(&mut *archive, &table).await? != digest(&mut *reader, &existing).await?);
        items.push(if differs {
            omitted(spec, &table, Reason::Unsupported, WHY)
        } else {
            let note = format!("{ITEM_KIND} {} is excluded: {WHY}", table.name);
            Item::excluded(ITEM_KIND, &table.name).with_note(note)
        });
    }
    Ok(items)
}

fn unmapped_names(table: &ExtensionTable) -> Item {
    let note = format!(
        "schemas are not renamed in the rows of {ITEM_KIND} {}",
        table.name
    );
    Item::omitted(
        "schema names in extension data",
        &table.name,
        Reason::Unsupported,
        Consequence::Behavior,
    )
    .with_note(note)
}

fn foreign_jobs(table: &ExtensionTable) -> Item {
    let note = format!(
        "{}'s jobs for other databases stay paused on the target",
        table.extension
    );
    Item::omitted(
        "jobs for other databases of",
        &table.extension,
        Reason::MissingDependency,
        Consequence::Behavior,
    )
    .with_note(note)
}

fn undated_rows(table: &ExtensionTable) -> Option<Item> {
    let note = format!(
        "{ITEM_KIND} {} changed between the backups around the recovery point, and is restored as of one of them",
        table.name
    );
    let item = Item::omitted(
        "history of extension data",
        &table.name,
        Reason::ChangedLater,
        Consequence::Results,
    );
    (table.is_undated && table.contents == Contents::Settings).then(|| item.with_note(note))
}

/// A job that was scheduled or changed after the recovery point may be the accident's cause.
fn undated_jobs(table: &ExtensionTable) -> Option<Item> {
    let note = format!(
        "scheduled jobs stay paused, because those of {} may be newer than the recovery point; \
         review and start them as docs/guides/extensions.md describes",
        table.extension
    );
    let item = Item::omitted(
        "start of the scheduled jobs of",
        &table.extension,
        Reason::ChangedLater,
        Consequence::Behavior,
    );
    (table.is_undated && table.contents == Contents::Jobs).then(|| item.with_note(note))
}

/// Returns whether a restore must not start the scheduled jobs that it has copied from `archive`.
pub(crate) async fn has_undated_jobs(archive: &dyn Connector, spec: &JobSpec) -> Result<bool> {
    let tables = open_reader(archive, Role::Source).await?.tables();
    let mut carried = tables
        .iter()
        .filter(|table| table.has_rows != Some(false) && !is_excluded(spec, table));
    Ok(carried.any(|table| undated_jobs(table).is_some()))
}

/// A job for selected tables does not ask for the rows, although its tables may need them.
fn omitted(spec: &JobSpec, table: &ExtensionTable, reason: Reason, why: &str) -> Item {
    let consequence = if table.contents == Contents::Sequence || !spec.include.is_empty() {
        Consequence::Behavior
    } else {
        Consequence::Rows
    };
    let note = format!("{ITEM_KIND} {} is not migrated: {why}", table.name);
    Item::omitted(ITEM_KIND, &table.name, reason, consequence).with_note(note)
}

async fn try_merges(
    reader: &mut dyn ExtensionReader,
    target: &dyn Connector,
    spec: &JobSpec,
    objects: &[SchemaObject],
    tables: &[ExtensionTable],
) -> Result<Vec<Item>> {
    let existing = open_reader(target, Role::Target).await?.tables();
    let is_absent = |table: &ExtensionTable| existing.iter().all(|other| other.name != table.name);
    // An extension follows those that it requires.
    let last = objects.iter().rposition(|object| {
        object.kind == "extension"
            && tables
                .iter()
                .any(|table| table.extension == object.name && is_absent(table))
    });
    let needed = &objects[..last.map_or(0, |at| at + 1)];
    let mut writer = target.extension_data()?.writer(Some(needed)).await?;
    let (mut items, mut incomplete) = (Vec::new(), BTreeSet::new());
    for table in tables {
        if table.contents == Contents::Log && incomplete.contains(&table.extension) {
            items.push(omitted(
                spec,
                table,
                Reason::MissingDependency,
                "its jobs are omitted",
            ));
            continue;
        }
        let mut merge = table_merge(spec, table.clone(), Side::Target, Pass::Trial);
        merge
            .owned
            .extend(is_absent(table).then(|| ALL_ROWS.to_owned()));
        reader.open(table, Pass::Trial.newest(table)).await?;
        let merged = match writer.stage(&merge, &mut *reader).await {
            Ok(_) => writer.merge().await,
            Err(error) => Err(error),
        };
        match merged {
            Ok(_) => {}
            Err(Error {
                class: ErrorClass::Permanent,
                failure,
            }) if failure.code != Code::ArchiveDamaged => {
                let reason = match failure.code {
                    Code::Privileges => Reason::MissingPrivilege,
                    _ => Reason::Rejected,
                };
                items.push(omitted(spec, table, reason, &failure.what));
                incomplete.insert(table.extension.clone());
            }
            Err(error) => return Err(error),
        }
    }
    Ok(items)
}

/// For a verification, adds an object with the digest of each table's rows to the objects of both
/// sides. Logs and sequences advance by themselves, and CDC does not keep the rows current.
async fn add_digests(
    (source, expected): Inspected<'_>,
    (target, found): Inspected<'_>,
    spec: &JobSpec,
) -> Result<()> {
    let compares =
        matches!(&spec.purpose, JobPurpose::Verify(options) if options.following.is_none());
    let is_whole = spec.include.is_empty() && !spec.has_filters();
    if !(compares && is_whole && has_tables(expected) && has_tables(found)) {
        return Ok(());
    }
    let mut left = open_reader(source, Role::Source).await?;
    let mut right = open_reader(target, Role::Target).await?;
    for table in left.tables() {
        if !is_stable(&table) || table.has_rows != Some(true) || is_excluded(spec, &table) {
            continue;
        }
        let summary = |text: String| SchemaObject {
            statements: vec![text],
            ..object(&format!("rows of {ITEM_KIND}"), &table.name)
        };
        expected.push(summary(digest(&mut *left, &table).await?));
        match digest(&mut *right, &table).await {
            Err(error) if error.class == ErrorClass::Permanent => {
                found.push(summary(error.failure.what));
                right = open_reader(target, Role::Target).await?;
            }
            text => found.push(summary(text?)),
        }
    }
    Ok(())
}

async fn digest(reader: &mut dyn ExtensionReader, table: &ExtensionTable) -> Result<String> {
    reader.open(table, None).await?;
    let (mut rows, mut sum) = (0, 0u64);
    loop {
        let page = reader.next_page().await?;
        if page.is_empty() {
            return Ok(format!("{rows} with checksum {sum}"));
        }
        rows += page.len();
        for row in &page {
            sum = sum.wrapping_add(BuildHasherDefault::<DefaultHasher>::default().hash_one(row));
        }
    }
}
