//! What a connector returns for a capability that its engine lacks.

/// Implements each optional trait with empty results, or with an error where no result would be true.
pub struct Unsupported;
