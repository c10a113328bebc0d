//! Configures glibc's allocator to return the memory of large rows to the operating system.
//!
//! By default, glibc retains the memory of rows of 4 to 32 MiB in every thread that handled one,
//! and a worker grows to twice its 256 MiB budget.
//!
//! It also reuses freed memory only within one arena. The phases of a job run on different threads,
//! so with many tables their peaks would add up. A cluster's worker keeps the default arenas, because
//! it can have many slots that allocate at once.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use common::base::limits::LONG_ROW_BYTES;

/// Environment variable for the size above which glibc maps each allocation separately and unmaps
/// it when freed.
const MMAP_THRESHOLD_VAR: &str = "MALLOC_MMAP_THRESHOLD_";
/// Environment variable for the amount of free memory that glibc may retain at the top of a heap.
const TRIM_THRESHOLD_VAR: &str = "MALLOC_TRIM_THRESHOLD_";
/// Environment variable for the number of heaps among which glibc divides the threads.
const ARENA_MAX_VAR: &str = "MALLOC_ARENA_MAX";

/// Re-executes the program with the allocator settings in its environment. glibc reads them only at
/// startup, and safe Rust cannot set them otherwise. Returns if the mmap threshold is already set
/// or re-executing is not possible.
pub fn reexec_with_malloc_settings() {
    if !cfg!(target_env = "gnu") || env::var_os(MMAP_THRESHOLD_VAR).is_some() {
        return;
    }
    let mut words = env::args_os();
    let (Ok(program), Some(name)) = (env::current_exe(), words.next()) else {
        return;
    };
    let mut again = Command::new(program);
    again.arg0(name).args(words);
    again.env(MMAP_THRESHOLD_VAR, LONG_ROW_BYTES.to_string());
    if env::var_os(TRIM_THRESHOLD_VAR).is_none() {
        again.env(TRIM_THRESHOLD_VAR, (2 * LONG_ROW_BYTES).to_string());
    }
    if env::var_os(ARENA_MAX_VAR).is_none() && env::args_os().all(|word| word != "worker") {
        again.env(ARENA_MAX_VAR, "1");
    }
    // If exec fails, the program still works but uses more memory.
    let _ = again.exec();
}
