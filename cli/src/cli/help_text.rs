//! The layout of `--help`: command groups, option headings, exit codes and examples.

use clap::Subcommand;

use super::Command;

/// Headings under which long commands list their options.
pub(super) mod heading {
    pub const SELECTION: &str = "Table and object selection";
    pub const MAPPING: &str = "Type and schema mapping";
    pub const TARGET: &str = "Existing target tables";
    pub const CONSISTENCY: &str = "Consistency and verification";
    pub const CDC: &str = "Change data capture (CDC)";
    pub const PERFORMANCE: &str = "Performance and throttling";
    pub const CONTROL: &str = "Job control";
    pub const RETENTION: &str = "Retention rules";
}

/// The visible commands, grouped by task.
const COMMAND_GROUPS: [(&str, &[&str]); 8] = [
    ("Prepare a migration", &["demo", "check", "plan", "drill"]),
    (
        "Copy and replicate",
        &["clone", "follow", "reload", "resync"],
    ),
    ("Verify and repair", &["verify", "repair"]),
    ("Cut over and finish", &["cutover", "reverse", "complete"]),
    ("Back up and restore", &["backup", "restore"]),
    (
        "Manage jobs",
        &[
            "apply", "jobs", "status", "wait", "events", "set", "pause", "resume", "cancel",
            "delete",
        ],
    ),
    (
        "Run a cluster",
        &["coordinator", "worker", "node", "operator", "tls", "token"],
    ),
    ("Get help", &["explain", "completions", "man", "version"]),
];
const NAME_COLUMNS: usize = 14;
const LINE_COLUMNS: usize = 80;

/// Returns the template of `sterna --help`. clap itself lists all commands under one heading.
pub(super) fn root_template() -> String {
    let root = Command::augment_subcommands(clap::Command::new("sterna"));
    let style = root.get_styles().get_header();
    let mut text = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (title, names) in COMMAND_GROUPS {
        text.push_str(&format!("\n{style}{title}:{style:#}\n"));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            append_command(&mut text, command);
        }
    }
    format!("{text}\n{style}Global options:{style:#}\n{{options}}{{after-help}}")
}

/// Appends the name and the wrapped summary of a command.
fn append_command(text: &mut String, command: &clap::Command) {
    let summary = command.get_about().map(ToString::to_string);
    let name = format!("  {}", command.get_name());
    let mut line = format!("{name:NAME_COLUMNS$}");
    for word in summary.unwrap_or_default().split_whitespace() {
        if line.len() + word.len() >= LINE_COLUMNS {
            text.push_str(&format!("{line}\n"));
            line = " ".repeat(NAME_COLUMNS);
        }
        line.push_str(&format!(" {word}"));
    }
    text.push_str(&format!("{line}\n"));
}

/// Exit statuses, as `sterna help exit-codes` shows them.
pub const EXIT_CODES: &str =
    "Exit codes (never reassigned; treat any unknown nonzero code as a failure):
    0  success
    1  failure; see the error code in the message
    2  invalid command line or job file
    4  authentication failed or permission denied
    5  the source, target or cluster is unreachable
    6  no such job, worker or coordinator
    7  wrong state or conflict (already running, already exists, cancelled)
    8  a check failed before anything was changed, or the planned job would be refused
   10  the target's rows or schema differ from the source
   11  the result could not be verified, or rows kept changing during the comparison
   12  a backup is damaged; the error lists the damage and what can still be restored
   13  a cutover was refused or rolled back; the active side is unchanged
   14  the outcome of a transaction or cutover is unknown; the error explains how to check
   20  the cluster has no leader because it lost its quorum
   22  a fault drill or the demo's verification failed
   75  temporary failure; the same command may succeed later
  124  timed out waiting; the job continues
  130  stopped cleanly by Ctrl-C
  143  stopped cleanly by SIGTERM";

pub const EXAMPLES: &str = "Examples:
  sterna demo                                               # see a copy survive kill -9
  sterna drill run standard                                 # inject faults, count lost rows
  sterna check mysql://me@db1/a postgres://me@db2/a         # find blocking problems
  sterna plan sqlite:app.db postgres://me@db1/app           # preview a migration
  sterna clone sqlite:app.db postgres://me@db1/app          # copy and verify
  sterna clone mysql://me@db1/a mysql://me@db2/a --follow   # copy, then replicate (CDC)
  sterna verify mysql://me@db1/a postgres://me@db2/a        # compare all rows
  sterna backup create mysql://me@db1/a s3://backups/a      # back up to a bucket
  sterna apply -f job.toml --wait-for Completed             # run a job on a cluster
  sterna status -j shop -o json

`sterna help COMMAND` describes a command and its options.
`sterna help exit-codes` lists the exit codes.
`sterna explain CODE` describes an error code or a data loss code.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = Command::augment_subcommands(clap::Command::new("sterna"));
        let visible = root
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(clap::Command::get_name).collect();
        let mut grouped = COMMAND_GROUPS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }
}
