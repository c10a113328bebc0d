//! Maps source tables and types to the target and gives each column a fidelity verdict. Unsupported
//! types, unaccepted losses and tables that cannot be created are reported together in one error.
//! Omissions that change no value become notes.
//!
//! All engine-specific knowledge comes from `Dialect`; this module generates no SQL.

mod accepted_losses;
mod casts;
mod column_fidelity;
mod conversions;

pub(crate) use self::casts::find_source_cast;
pub use self::column_fidelity::refresh_accepted_losses;
pub use self::conversions::needs_time_zone;
pub use crate::engine::flavors_differ;
