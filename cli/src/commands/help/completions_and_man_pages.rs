//! `sterna completions` and `sterna man`: generate shell completion scripts and man pages.

use std::path::Path;

use clap::CommandFactory;
use common::base::error_code::Code;

use crate::cli::Cli;
use crate::output;
use crate::output::error::{Result, io_failure};

pub fn print_completions(shell: clap_complete::Shell) -> Result<u8> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "sterna", &mut text);
    print(&text)
}

/// Prints the main man page on stdout, or writes one page per command into `dir`.
pub fn man(dir: Option<&Path>) -> Result<u8> {
    let unwritable = |shown: std::path::Display<'_>, error| io_failure(Code::Usage, shown, &error);
    match dir {
        Some(dir) => {
            std::fs::create_dir_all(dir).map_err(|error| unwritable(dir.display(), error))?;
            clap_mangen::generate_to(Cli::command(), dir)
                .map_err(|error| unwritable(dir.display(), error))?;
            Ok(0)
        }
        None => {
            let mut text = Vec::new();
            clap_mangen::Man::new(Cli::command())
                .render(&mut text)
                .map_err(|error| io_failure(Code::Internal, "man page", &error))?;
            print(&text)
        }
    }
}

fn print(text: &[u8]) -> Result<u8> {
    output::print_line(&String::from_utf8_lossy(text)).map(|()| 0)
}
