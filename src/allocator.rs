//! Has glibc give back the memory of long rows. Left to itself it keeps what rows of 4 to 32 MiB took, for each thread
//! that has had one, and a worker grows to twice its 256 MiB.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use common::limits::LONG_ROW_BYTES;

/// Larger blocks are mapped by themselves, and unmapped when they are freed.
const MAPPED: &str = "MALLOC_MMAP_THRESHOLD_";
/// So much may lie free at the end of a heap.
const KEPT: &str = "MALLOC_TRIM_THRESHOLD_";

/// Begins the program again, as the same process, with the settings in its environment: glibc reads them only at the
/// start, and safe Rust has no other way to tell it. Returns where the user has chosen, or that isn't possible.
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
    // It works without them too, in more memory.
    let _ = again.exec();
}
