//! Lists the DDL in a range of the binlog for an incremental backup.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::ddl_log::{DdlCommit, DdlLog, DdlSubject, DefinitionPart};
use common::cdc::{Position, StartPosition};
use connector_base::Result;

use super::ddl_scan::{DdlScan, LoggedDdl, SourceSettings};
use super::locate_reader;
use crate::cdc::binlog::position::generation_of;
use crate::cdc::ddl_parser::TableOperation;
use crate::cdc::ddl_parser::changed_parts::TABLE_KIND;
use crate::connection::session::MysqlHost;

pub(crate) async fn read_ddl_log(
    host: &MysqlHost,
    from: &StartPosition,
    end: &Position,
) -> Result<DdlLog> {
    let (mut scan, mut log) = (DdlScan::default(), DdlLog::default());
    if end.order <= from.position.order {
        return Ok(log);
    }
    let (source, after) = Box::pin(locate_reader(host, &from.position, &from.identity)).await?;
    let (_, end) = Box::pin(locate_reader(host, end, &from.identity)).await?;
    scan.start_at(source, &after);
    scan.extend(host, &end.point, usize::MAX).await?;
    for statement in scan
        .statements
        .iter()
        .filter(|statement| !statement.is_passed(&after))
    {
        for (subject, parts) in net_changes(&scan.source, statement) {
            let commit = DdlCommit::new(statement.commit.clone(), statement.at, subject, parts);
            log.commits.push(commit);
        }
    }
    if generation_of(from.position.order) != after.generation && !log.commits.is_empty() {
        log.incomplete = Some("the source failed over".to_owned());
    }
    Ok(log)
}

fn net_changes(
    source: &SourceSettings,
    statement: &LoggedDdl,
) -> BTreeMap<DdlSubject, BTreeSet<DefinitionPart>> {
    let mut subjects: BTreeMap<DdlSubject, BTreeSet<DefinitionPart>> = BTreeMap::new();
    if let [TableOperation::DropDatabase(_)] = &statement.operations[..] {
        let parts = BTreeSet::from([DefinitionPart::Dropped]);
        subjects.insert(DdlSubject::Kind(TABLE_KIND.to_owned()), parts);
    }
    for (kind, object, part) in &statement.parts {
        let name = match kind.as_str() {
            TABLE_KIND | "view" | "sequence" if source.stores_lower_case => {
                object.name.to_lowercase()
            }
            _ => object.name.clone(),
        };
        let subject = match kind.as_str() {
            TABLE_KIND => DdlSubject::Table(name),
            _ => DdlSubject::Object(format!("{kind} {name}")),
        };
        let parts = subjects.entry(subject).or_default();
        if *part == DefinitionPart::Dropped {
            parts.remove(&DefinitionPart::Created);
        }
        parts.insert(part.clone());
    }
    subjects
}
