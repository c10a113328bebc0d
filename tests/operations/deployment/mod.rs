//! Tests of the Helm chart and the release packages.

mod chart;
mod control_plane;
mod local_node;
mod packages;
mod running_pods;

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::project_file;

/// Builds a command for a program other than `sterna`.
fn program(dir: &TestDir, name: &str, args: &[&str]) -> Sterna {
    // The first argument would otherwise name the output files, and may contain a slash.
    Sterna::other_binary(name, dir.path(), &[]).args(args)
}
