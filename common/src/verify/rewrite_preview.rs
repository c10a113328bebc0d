//! The input of a verification that is the dry run of a resync or adoption.

use serde::{Deserialize, Serialize};

use crate::cdc::lineage::SourceOrigin;

/// The operation whose checks a dry run performs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RewritePreview {
    Adoption,
    Resync(Box<SourceOrigin>),
}
