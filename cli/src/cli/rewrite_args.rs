//! Command-line options that preview a resync, adoption or repair, or disable its safeguards.

use clap::Args;
use common::spec::job::RewriteOverrides;

#[derive(Clone, Copy, Debug, Args)]
pub struct RewriteArgs {
    /// Show how many rows would be inserted, updated and deleted, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Allow deleting more than 100 rows and more than 25% of a table
    #[arg(long)]
    allow_mass_delete: bool,
    /// Do not save the target rows that are deleted or overwritten
    #[arg(long)]
    no_save_rows: bool,
}

impl RewriteArgs {
    pub fn overrides(self, trust_source: bool) -> RewriteOverrides {
        RewriteOverrides {
            allow_mass_delete: self.allow_mass_delete,
            no_save_rows: self.no_save_rows,
            trust_source,
        }
    }
}
