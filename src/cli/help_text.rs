//! Help text for the exit codes and the top-level examples.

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
   22  the demo's verification failed
   75  temporary failure; the same command may succeed later
  124  timed out waiting; the job continues
  130  stopped cleanly by Ctrl-C
  143  stopped cleanly by SIGTERM";

pub const EXAMPLES: &str = "Examples:
  sterna demo                                               # see a copy survive kill -9
  sterna check mysql://me@db1/a postgres://me@db2/a         # find blocking problems
  sterna plan sqlite:app.db postgres://me@db1/app           # preview a migration
  sterna clone sqlite:app.db postgres://me@db1/app          # copy and verify
  sterna clone mysql://me@db1/a mysql://me@db2/a --follow   # copy, then replicate (CDC)
  sterna verify mysql://me@db1/a postgres://me@db2/a        # compare all rows
  sterna backup create mysql://me@db1/a s3://backups/a      # back up to a bucket
  sterna apply -f job.toml --wait-for Completed             # run a job on a cluster
  sterna status -j shop -o json

`sterna help exit-codes` lists the exit codes.
`sterna explain CODE` describes an error code or a data loss code.";
