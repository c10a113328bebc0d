//! Support code shared by the tests of all Sterna crates. It depends on no product crate, so that
//! an edit in product code compiles neither this crate nor the end-to-end tests again.

pub mod accounts;
pub mod data;
// The fault points are an interface of the binary. Compiling their one file here keeps the tests'
// list complete without a dependency on `common`.
#[path = "../../../common/src/base/fault_injection.rs"]
pub mod fault_points;
pub mod golden;
pub mod network;
pub mod oracle;
pub mod processes;
pub mod python;
pub mod servers;
pub mod skip;
pub mod test_env;
pub mod tmpfs;
pub mod traffic;
pub mod wait;
pub mod workload;

/// Returns the absolute path of a file, given its path in the repository.
pub fn project_file(path: &str) -> String {
    let root = env!("CARGO_MANIFEST_DIR").trim_end_matches("tests/support");
    format!("{root}{path}")
}
