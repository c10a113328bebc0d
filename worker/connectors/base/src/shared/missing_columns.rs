//! Refuses an existing target table that lacks planned columns. The table belongs to the user, so the
//! error gives the statements that add them.

use common::base::error_code::{Code, Failure};
use common::base::remedy::{Action, Remedy};
use common::schema::{Column, PartitionRole, TableSchema};

use crate::api::error::{Error, Result};

/// Fails if any column of `table` is `missing`. `definition` returns the SQL that follows
/// `ADD COLUMN`.
pub fn refuse_missing_columns<'a>(
    table: &TableSchema,
    quoted_name: &str,
    missing: impl Iterator<Item = &'a Column>,
    definition: impl Fn(&Column) -> String,
) -> Result<()> {
    let (mut names, mut statements) = (Vec::new(), Vec::new());
    for column in missing {
        names.push(column.name.as_str());
        statements.push(format!(
            "ALTER TABLE {quoted_name} ADD COLUMN {}",
            definition(column)
        ));
    }
    let subject = match names.as_slice() {
        [] => return Ok(()),
        [name] => format!("column {name} is"),
        _ => format!("columns {} are", names.join(", ")),
    };
    let what = format!(
        "table {}: {subject} missing on the target",
        table.full_name()
    );
    let step = if matches!(table.member, None | Some(PartitionRole::Root)) {
        statements.join("; ")
    } else {
        "add the columns to the partitioned table".to_owned()
    };
    let recreate = Remedy::on_target("or confirm that the target tables can be dropped");
    let failure = Failure::new(Code::TargetDiffers, what)
        .remedy(Remedy::on_target(format!("{step} on the target")).then(Action::Resume))
        .remedy(recreate.then(Action::Recreate));
    Err(Error::refused(failure))
}
