//! Converts geometries between MySQL's format, an SRID followed by WKB, and the extended WKB of
//! PostGIS. Both store longitude first, so only the header changes.

use serde::{Deserialize, Serialize};

/// The geometries that a column accepts. 0 accepts any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GeometryConstraint {
    pub wkb_type: u32,
    /// The column's SRID, which a geometry without one receives.
    pub srid: u32,
}
