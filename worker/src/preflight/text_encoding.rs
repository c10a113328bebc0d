//! Warns if the first rows of `latin1` columns look like UTF-8, which another engine would receive
//! garbled. `sterna check --data` examines all rows.

use std::time::Duration;

use common::base::error_code::Code;
use common::engine::value_storage::SpecialType;
use common::plan::preflight_result::{Check, CheckScope};
use common::row::conversion::encoding::looks_like_utf8_in_latin1;
use common::schema::{Engine, TableSchema};
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Connector, ReadRequest, Result};

const SAMPLE_DEADLINE: Duration = Duration::from_secs(5);

/// Returns `None` if nothing suspicious was found in time.
pub(super) async fn check(
    source: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
    (from, to): (Engine, Engine),
) -> Option<Check> {
    if from == to || spec.source_encoding.is_some() || spec.source.is_archive() {
        return None;
    }
    let mut found = Vec::new();
    let sampling = async {
        for table in tables {
            let (rule, mut sampled) = (spec.rule_of(table), table.clone());
            sampled.columns.retain(|column| {
                let own = rule.and_then(|rule| rule.of(&column.name));
                from.dialect().values().special_type(column) == Some(SpecialType::Latin1Text)
                    && column.generated.is_none()
                    && own.is_none_or(|own| !own.drop && own.encoding.is_none())
            });
            if !sampled.columns.is_empty() {
                // Other checks report a table that cannot be read.
                found.extend(
                    suspicious_columns(source, &sampled)
                        .await
                        .unwrap_or_default(),
                );
            }
        }
    };
    let _ = tokio::time::timeout(SAMPLE_DEADLINE, sampling).await;
    (!found.is_empty()).then(|| {
        let found = format!(
            "these latin1 columns appear to hold UTF-8: {}",
            format_name_list(&found)
        );
        Check::warning("text-encoding", CheckScope::Source, Code::CheckFound, found)
            .means("a character such as é would arrive as Ã©")
            .fix(
                "-- pass --source-encoding utf-8, or utf-8,latin1 if some values really are latin1",
            )
    })
}

async fn suspicious_columns(source: &dyn Connector, table: &TableSchema) -> Result<Vec<String>> {
    let mut reader = source.read(ReadRequest::all_rows(table)).await?;
    let batch = reader.next().await?.unwrap_or_default();
    let columns = table.columns.iter().enumerate().filter(|(index, _)| {
        let cells = batch.cells().skip(*index).step_by(table.columns.len());
        cells.flatten().any(looks_like_utf8_in_latin1)
    });
    Ok(columns
        .map(|(_, column)| format!("{}.{}", table.full_name(), column.name))
        .collect())
}
