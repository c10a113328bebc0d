//! The kinds of objects that belong to a whole database, or that only some accounts may create.
//!
//! Neither a lack of privileges nor the target's own version of such an object fails a job.

use super::SchemaObject;

/// The kind of the one entry that stands for all large objects of a database that has any.
pub const LARGE_OBJECT: &str = "large object";

/// Returns whether `objects` come from a database that has large objects.
pub fn has_large_objects(objects: &[SchemaObject]) -> bool {
    objects.iter().any(|object| object.kind == LARGE_OBJECT)
}
