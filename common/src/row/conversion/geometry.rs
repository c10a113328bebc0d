//! Converts geometries between MySQL's format, an SRID followed by WKB, and the extended WKB of
//! PostGIS. Both store longitude first, so only the header changes.

use serde::{Deserialize, Serialize};

const LITTLE_ENDIAN: u8 = 1;
/// The flag in the type of an extended WKB geometry that announces an SRID.
const HAS_SRID: u32 = 0x2000_0000;
/// The WKB types from Point to GeometryCollection, in two dimensions.
const PLANAR_TYPES: std::ops::RangeInclusive<u32> = 1..=7;
/// PostGIS replaces a larger SRID by another one.
const SRID_MAX: u32 = 999_999;

/// The geometries that a column accepts. 0 accepts any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GeometryConstraint {
    pub wkb_type: u32,
    /// The column's SRID, which a geometry without one receives.
    pub srid: u32,
}

fn read_u32(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u32::from_le_bytes(*number), rest))
}

pub(super) fn to_extended(cell: &[u8], column: GeometryConstraint) -> Option<Vec<u8>> {
    let (srid, wkb) = read_u32(cell)?;
    let (wkb_type, body) = read_u32(wkb.strip_prefix(&[LITTLE_ENDIAN])?)?;
    let srid = if srid == 0 { column.srid } else { srid };
    let fits = PLANAR_TYPES.contains(&wkb_type)
        && srid <= SRID_MAX
        && [0, wkb_type].contains(&column.wkb_type)
        && [0, srid].contains(&column.srid);
    let flagged = (wkb_type | HAS_SRID).to_le_bytes();
    fits.then(|| match srid {
        0 => wkb.to_vec(),
        _ => [&[LITTLE_ENDIAN][..], &flagged, &srid.to_le_bytes(), body].concat(),
    })
}

pub(super) fn from_extended(extended: &[u8]) -> Option<Vec<u8>> {
    let (flagged, rest) = read_u32(extended.strip_prefix(&[LITTLE_ENDIAN])?)?;
    let (srid, body) = match flagged & HAS_SRID {
        0 => (0, rest),
        _ => read_u32(rest)?,
    };
    let wkb_type = flagged & !HAS_SRID;
    let parts = [
        &srid.to_le_bytes()[..],
        &[LITTLE_ENDIAN],
        &wkb_type.to_le_bytes(),
        body,
    ];
    PLANAR_TYPES.contains(&wkb_type).then(|| parts.concat())
}
