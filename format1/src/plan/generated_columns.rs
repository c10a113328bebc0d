//! Plans generated columns for another engine, which computes a column if its expression can be
//! translated and otherwise receives its values, and for an archive, which stores the values.

use super::data_loss::ColumnVerdict;
use crate::row::conversion::Conversion;
use crate::schema::CanonicalType;

impl ColumnVerdict {
    /// Returns whether translated expressions read the column's converted values as the source reads
    /// the original ones.
    pub(crate) fn keeps_meaning(&self) -> bool {
        use Conversion as C;
        self.encoding.is_none()
            && self.converter().is_none_or(|it| {
                it.clause().is_none()
                    && matches!(
                        it.standard(),
                        Some(C::ZeroDateToInfinity | C::Reinterpret(CanonicalType::Bool))
                    )
            })
    }
}
