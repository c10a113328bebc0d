//! The catalog of one database, as a connector has read it.

use common::schema::{EndpointFacts, SchemaObject, TableSchema, WriteCounters};

/// The result of inspecting one database.
#[derive(Clone, Debug)]
pub struct Inspection {
    pub facts: EndpointFacts,
    /// The full definitions of all base tables. For a target, only the parts needed to compare
    /// names.
    pub tables: Vec<TableSchema>,
    /// The current write counters, or `None` if the database has no usable write detection.
    pub mark: Option<WriteCounters>,
    /// Schema objects other than tables, such as views, triggers and types.
    pub objects: Vec<SchemaObject>,
    /// One note for each object that cannot be migrated, even to the same engine.
    pub notes: Vec<String>,
}
