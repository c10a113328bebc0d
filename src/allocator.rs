//! Configures glibc's allocator to return the memory of large rows to the operating system.
//!
//! By default, glibc retains the memory of rows of 4 to 32 MiB in every thread that handled one,
//! and a worker grows to twice its 256 MiB budget.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use common::limits::LONG_ROW_BYTES;

/// Environment variable for the size above which glibc maps each allocation separately and unmaps
/// it when freed.
const MAPPED: &str = "MALLOC_MMAP_THRESHOLD_";
/// Environment variable for the amount of free memory that glibc may retain at the top of a heap.
const KEPT: &str = "MALLOC_TRIM_THRESHOLD_";

/// Re-executes the program with the allocator settings in its environment. glibc reads them only at
/// startup, and safe Rust cannot set them otherwise. Returns if the mmap threshold is already set
/// or re-executing is not possible.
pub fn settle() {
    if !cfg!(target_env = "gnu") || env::var_os(MAPPED).is_some() {
        return;
    }
    let mut words = env::args_os();
    let (Ok(program), Some(name)) = (env::current_exe(), words.next()) else {
        return;
    };
    let mut again = Command::new(program);
    again.arg0(name).args(words);
    again.env(MAPPED, LONG_ROW_BYTES.to_string());
    if env::var_os(KEPT).is_none() {
        again.env(KEPT, (2 * LONG_ROW_BYTES).to_string());
    }
    // If exec fails, the program still works but uses more memory.
    let _ = again.exec();
}
