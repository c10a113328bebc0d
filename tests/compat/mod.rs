//! Checks that this version can use the data that earlier releases stored.
//!
//! Each tarball in `compat/` was written by the release in its name. Never regenerate one; add
//! another for a later release.

mod archives;
mod server_clusters;

use test_support::data::stored_fixtures::{compat_path, unpack_fixture};
