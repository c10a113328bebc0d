//! Hidden re-exports that keep the paths of released versions valid for external programs. Code in
//! this workspace uses the current paths.

pub use crate::{failure_from_status as failure_of, failure_to_status as status_of};
