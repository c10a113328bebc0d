//! The context for comparing the schema of one table.

use crate::plan::TablePlan;
use crate::schema::Engine;
use crate::verify::SchemaDifference;

/// The table whose schema is being compared, and the strictness of the comparison.
#[derive(Clone, Copy)]
pub struct Measure<'a> {
    pub engine: Engine,
    /// Whether both sides have the same engine and flavor, so that definitions can be compared as
    /// text.
    pub alike: bool,
    /// The source name of the table.
    pub object: &'a str,
    /// All tables of the plan.
    pub tables: &'a [TablePlan],
}

impl Measure<'_> {
    /// Builds a schema difference for this table.
    pub fn differs(
        &self,
        kind: &str,
        name: &str,
        expected: Option<String>,
        found: Option<String>,
    ) -> SchemaDifference {
        SchemaDifference {
            object: self.object.to_owned(),
            kind: kind.to_owned(),
            name: name.to_owned(),
            expected,
            found,
        }
    }
}
