//! User-facing errors. One table defines each error code with its title, exit status, effect on the
//! data and remedy. The CLI, logs, API and docs/errors all use it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::remedy::{Action, Remedy, RunMode, StepKind, action_text};

/// The way a failed operation is handled. The connector classifies each error once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorClass {
    /// A retry may succeed, after a backoff delay.
    Transient,
    /// A retry would fail again, so the job stops.
    Permanent,
    /// The work unit has been reassigned. The worker must abandon it without reporting or changing
    /// anything.
    Fenced,
}

macro_rules! codes {
    ($( $name:ident = $code:literal, $exit:literal, $title:literal, $effect:literal, $fix:literal $(then $action:ident)?; )*) => {
        /// A stable error code. Codes are never reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Code { $( #[doc = $title] #[serde(rename = $code)] $name, )* }

        impl Code {
            /// Every code, for docs and tests.
            pub const ALL: &'static [Code] = &[$(Code::$name),*];

            /// Returns the code as text, such as `ST1001`.
            pub fn as_str(self) -> &'static str {
                match self { $(Code::$name => $code),* }
            }
            /// Returns the exit status of a process that ends with this error.
            pub fn exit(self) -> u8 {
                match self { $(Code::$name => $exit),* }
            }
            /// Returns a one-line, lower-case summary of the error.
            pub fn title(self) -> &'static str {
                match self { $(Code::$name => $title),* }
            }
            /// Returns the effect of the error on the data.
            pub fn effect(self) -> &'static str {
                match self { $(Code::$name => $effect),* }
            }
            /// Returns the default remedy for the error.
            pub fn fix(self) -> &'static str {
                match self { $(Code::$name => concat!($fix $(, ", then ", action_text!($action))?)),* }
            }
            /// The typed form of [`Code::fix`].
            pub fn remedy(self) -> Remedy {
                let kind = self.step_kind();
                match self { $(Code::$name => Remedy::new(kind, $fix)$(.then(Action::$action))?),* }
            }
        }
    };
}

codes! {
    Usage = "ST1001", 2, "invalid command or URL",
        "nothing was changed",
        "see `sterna help`";
    JobFile = "ST1002", 2, "invalid job file",
        "nothing was changed",
        "correct the reported lines, then run the command again";
    NoTableMatches = "ST1003", 8, "a table pattern matches no table",
        "nothing was changed for that pattern",
        "compare the pattern with the table names on the source";
    JobExists = "ST1004", 7, "a job with this name already exists",
        "nothing was changed",
        "choose a different name, or inspect the existing job with `sterna status` and cancel it if it is no longer needed";
    NoSuchJob = "ST1005", 6, "job not found",
        "nothing was changed",
        "list the jobs with `sterna jobs`";
    StateDirBusy = "ST1006", 7, "the state directory is in use by another Sterna process",
        "nothing was changed; the other process is still running",
        "wait for the other process, or stop it with Ctrl-C and run the same command to resume";
    WrongState = "ST1007", 7, "the operation is not allowed in the current state",
        "nothing was changed",
        "check the job's phase with `sterna status`";
    StateDirOther = "ST1008", 7, "the state directory belongs to another migration or coordinator",
        "nothing was changed",
        "use a separate --state-dir for each pair of source and target";
    OptionFixed = "ST1011", 7, "a job option can no longer be changed",
        "nothing was changed; the job keeps its current options",
        "restore the original value to continue, or cancel the job and start a new one";
    Unreachable = "ST2001", 5, "a server is unreachable or did not respond in time",
        "no data was lost; committed rows remain on the target",
        "check the host, port, network and server load, then run the same command to resume";
    AccessDenied = "ST2002", 4, "authentication failed",
        "no data was lost; committed rows remain on the target",
        "check the user name and password, then run the same command to resume";
    NoSuchDatabase = "ST2003", 8, "the database does not exist",
        "nothing was changed",
        "create the database, or correct its name in the URL";
    UnsupportedType = "ST2004", 8, "a column type cannot be migrated without loss",
        "nothing was changed",
        "exclude the table with -x";
    SourceChanged = "ST2005", 1, "the source was modified during the copy",
        "the target is not a consistent snapshot; the source is unchanged",
        "accept an inconsistent copy with --allow-changing-source; or stop all writes to the source" then Recreate;
    Privileges = "ST2006", 4, "a required privilege is missing",
        "no data was lost; committed rows remain on the target",
        "grant the privilege (`sterna check` with the same arguments prints the statement), then run the same command again";
    UnsupportedTable = "ST2007", 8, "a table cannot be migrated with its current definition",
        "nothing was changed",
        "exclude the table with -x";
    SourceFailed = "ST2008", 1, "reading from the source failed",
        "no data was lost; committed rows remain on the target",
        "fix the reported cause, then run the same command to resume";
    RuleInvalid = "ST2010", 8, "a transformation rule does not match the source schema",
        "nothing was changed",
        "correct the reported rules in the job file";
    LossNotAccepted = "ST2011", 8, "a lossy conversion or omission has not been accepted",
        "a new job changed nothing; a job that has already copied rows keeps them and can be resumed",
        "accept the reported loss with --accept, choose another type with --cast, or drop the column in the job file";
    LogUnusable = "ST2012", 8, "the source's change log cannot be used for change data capture (CDC)",
        "nothing was changed",
        "change the reported settings or grant the missing replication privileges on the source; use --no-replay only if nothing writes to the source";
    LogLost = "ST2013", 1, "the source's change log no longer contains the required position",
        "the target keeps all changes up to the last checkpoint; later changes cannot be replayed",
        "increase binlog or WAL retention on the source if the log was purged" then Resync;
    SourceOther = "ST2014", 1, "the source is not the server that was copied",
        "the target keeps all changes up to the last checkpoint; nothing from the other server was applied",
        "point the URL at the original server and resume; or, after a failover, point it at the new primary" then Resync;
    SchemaDrift = "ST2015", 1, "the schema of a source table changed during replication",
        "the target keeps all changes before the schema change; the checkpoint is preserved",
        "reload the table with `sterna reload -j JOB -t TABLE`, or add `--reload TABLE` to the same `sterna clone` command; `--drift apply` handles schema changes automatically";
    OpenTransaction = "ST2016", 1, "an open transaction on the source prevented replication from starting",
        "nothing has been copied yet",
        "wait for the reported transaction or have its owner end it, then run the same command again";
    NothingToCopy = "ST2017", 8, "the source contains nothing to copy",
        "nothing was changed",
        "check the database name and the ?schema= parameter in the URL";
    TlsFailed = "ST2018", 5, "a secure connection to the database could not be established",
        "no data was lost; committed rows remain on the target",
        "correct the TLS options in the URL or the server's TLS configuration, then run the same command to resume";
    NotVisible = "ST2019", 4, "information that the job needs is not visible to the database user",
        "anything that is not visible is neither copied nor checked",
        "run the reported statement, then run the same command again";
    SnapshotLost = "ST2021", 1, "the consistent snapshot of the source was lost repeatedly",
        "no data was lost; copied partitions are checked against a new snapshot when the job resumes",
        "allow long-running transactions on the source (on a standby, set hot_standby_feedback = on), then run the same command to resume";
    TargetNotEmpty = "ST3001", 8, "the target already contains tables with the same names",
        "nothing was changed",
        "use an empty database, or set --target-mode to append (keeps existing rows), truncate (deletes them) or recreate (drops the tables)";
    TargetReadOnly = "ST3002", 8, "the target is read-only",
        "committed rows remain on the target; nothing else was changed",
        "check that the URL points to a writable primary, then run the same command to resume";
    TargetRejected = "ST3003", 1, "the target rejected a statement",
        "the current transaction was rolled back; committed rows remain on the target",
        "fix the reported cause, then run the same command to resume";
    NotTransactional = "ST3004", 8, "a target table uses a non-transactional storage engine",
        "nothing was changed",
        "convert the target table to InnoDB";
    TargetFull = "ST3005", 1, "the target is out of disk space",
        "the current transaction was rolled back; committed rows remain on the target",
        "free or add disk space on the target, then run the same command to resume";
    TargetDiffers = "ST3006", 8, "the columns of a target table do not match the plan",
        "nothing was changed",
        "alter the target table to match; or confirm that the target tables can be dropped" then Recreate;
    TargetMissing = "ST3007", 8, "a table to be replicated does not exist on the target",
        "nothing was changed",
        "copy the table first with `sterna clone`, or exclude it with -x";
    TargetIsSource = "ST3008", 8, "the target is the source database, or is linked to it by replication",
        "nothing was changed",
        "use a different database as the target";
    TargetActive = "ST3009", 8, "the target may contain application writes that the source lacks",
        "nothing was dropped, truncated or deleted",
        "choose another target; to discard the target's rows, add --overwrite-active-target (job file: `overwrite_active = true` under [target])";
    SharedTableTruncated = "ST3010", 1, "a source table was truncated, but its target table may contain rows from other sources",
        "the TRUNCATE was not applied; the target keeps all rows up to the last checkpoint",
        "cancel the job, delete the rows that it added to the target, and start it again";
    TargetOther = "ST3011", 1, "the target is not the server that the job wrote to, or has lost committed transactions",
        "the target may be missing rows that were copied; the source is unchanged",
        "point the URL at the original server and resume; or confirm that the target's rows can be overwritten" then Resync;
    ValueChanged = "ST4001", 1, "the target would have altered a value",
        "the current transaction was rolled back; committed rows remain on the target",
        "correct the reported value on the source, or exclude the table with -x";
    NotRepresentable = "ST4002", 1, "a value cannot be represented in the target column's type",
        "the current transaction was rolled back; committed rows remain on the target",
        "correct the reported value on the source, or exclude the table with -x";
    RuleFailed = "ST4003", 1, "a transformation rule failed on a row",
        "the current transaction was rolled back; committed rows remain on the target",
        "change the expression to handle the reported row, or correct the row on the source";
    ReplayMismatch = "ST4004", 1, "a replicated change conflicts with the rows on the target",
        "the change was rolled back; the target keeps all changes up to the last checkpoint",
        "compare the reported row on the source and the target, correct it on the target" then Resume;
    ArchiveDamaged = "ST5001", 12, "a backup is damaged",
        "nothing was changed; tables that are not reported can still be restored",
        "restore the undamaged tables with -t or restore an older backup, and take a new full backup";
    ArchiveNewer = "ST5002", 8, "the backup format is newer than this version supports",
        "nothing was changed; the backup is unaffected",
        "use the Sterna version that wrote the backup, or a newer one";
    NoSuchBackup = "ST5003", 6, "backup not found",
        "nothing was changed",
        "list the backups with `sterna backup list ARCHIVE`";
    ArchiveKey = "ST5004", 4, "the archive's encryption key is missing or incorrect",
        "nothing was changed; the backup is unaffected",
        "add ?age=FILE to the archive URL, where FILE is the key file written by `age-keygen`";
    AmbiguousBackup = "ST5005", 8, "the backup to restore is ambiguous",
        "nothing was changed",
        "choose a backup (`sterna backup list ARCHIVE`, then `restore --backup NAME`); if backups are partial, you can also select tables with -t and -x";
    Differences = "ST6001", 10, "verification found differences between source and target",
        "some target rows do not match the source; the source is unchanged",
        "list the differing rows with `sterna verify` and report a bug if no other session or trigger wrote them; save any target rows that you need" then Recreate;
    NotVerified = "ST6002", 11, "the copy could not be verified",
        "the copy is complete but unverified",
        "run the same command again";
    Inconclusive = "ST6003", 11, "verification was inconclusive because rows kept changing",
        "nothing was changed; the reported rows may or may not match",
        "for a replicating job, use `sterna verify -j JOB`; otherwise stop all writes and verify again";
    SchemaDiffers = "ST6004", 10, "the target schema does not match the source schema",
        "the comparison changed nothing",
        "correct the reported differences on the target; or drop and copy the tables again with `sterna clone --target-mode recreate`";
    RepairPlan = "ST6005", 2, "invalid repair plan",
        "nothing was changed",
        "create a new plan with `sterna verify SOURCE TARGET --plan FILE`";
    RepairFailed = "ST6006", 10, "rows still differ after the repair",
        "repaired rows remain on the target; the source is unchanged",
        "check whether other sessions, triggers or column types alter these rows on the target, then verify and repair again";
    RowCountMismatch = "ST6007", 1, "the number of rows or NULLs read differs from the server's count",
        "the table is not verified and its copy may be incomplete; the source is unchanged",
        "check for a corrupt index and for a proxy or setting that limits results, and fix the cause; a verification can be repeated; for a copy, confirm that the target tables can be dropped" then Recreate;
    CheckFailed = "ST1009", 8, "a preflight check failed",
        "nothing was changed",
        "apply the reported fixes, then run the same command again";
    CheckFound = "ST1010", 8, "a required server setting or privilege is missing",
        "nothing was changed",
        "apply the fix that `sterna check` prints for this check";
    InDoubt = "ST7001", 14, "the outcome of a prepared transaction is unknown",
        "the transaction remains prepared on the target and holds its locks",
        "run the same command to resolve the transaction; `sterna operator txn list` shows its state";
    CutoverRefused = "ST7002", 13, "the job is not ready for a cutover",
        "nothing was changed; applications still write to the same database",
        "fix the reported problems, then check again with `sterna cutover --dry-run`";
    CutoverAborted = "ST7003", 13, "the cutover was aborted before its commit point",
        "applications still write to the same database; no data was lost",
        "fix the reported cause, then run `sterna cutover` again";
    AuthorityUnknown = "ST7004", 14, "the outcome of the cutover is unknown",
        "exactly one database is the active side; the cluster's Raft log records which",
        "run `sterna cutover status -j JOB` as soon as a coordinator is reachable";
    HookFailed = "ST7005", 13, "a cutover hook failed",
        "before the commit point the cutover is rolled back; after it the hook is retried until it succeeds",
        "fix the reported program or server; deploy/switch/README.md describes the hook interface";
    NoLeader = "ST8001", 20, "the cluster has no leader because it has no quorum",
        "workers pause automatically; no data was lost",
        "start the missing coordinators";
    StateDirFull = "ST8002", 75, "the state directory is out of disk space, or rows cannot be saved",
        "the last step was not recorded and will be repeated; no data was lost",
        "free or add disk space, then run the same command to resume";
    StateDirDamaged = "ST8003", 1, "the state directory cannot be read",
        "this coordinator serves no requests; committed rows remain on the target",
        "restart Sterna; if the error persists, move the directory aside: a cluster member recovers its state from the other coordinators, while a single coordinator loses its jobs. Never recreate a target that applications have written to since a cutover";
    NoCoordinator = "ST8004", 5, "no coordinator is reachable",
        "nothing was changed",
        "check the addresses in -C or STERNA_ADDR";
    Interrupted = "ST8005", 130, "interrupted by a signal",
        "committed rows remain on the target; uncommitted work was rolled back",
        "run the same command to resume";
    TimedOut = "ST8006", 124, "timed out while waiting for the job",
        "the job is still running",
        "wait again with `sterna wait`, or check progress with `sterna status`";
    NotAuthenticated = "ST8007", 4, "the cluster did not accept the certificate or token",
        "nothing was changed",
        "use --tls-dir with a valid certificate of this cluster, or set STERNA_TOKEN to a valid token";
    NotAuthorized = "ST8008", 4, "the role does not allow this operation",
        "nothing was changed",
        "use a certificate or token with the required role";
    PolicyDenied = "ST8009", 4, "the worker's policy does not allow a resource that the job uses",
        "the resource was not used; committed rows remain on the target",
        "add the reported lines to the policy file of a worker, then resume the job";
    ClusterTls = "ST8010", 2, "the cluster's TLS files are missing or unusable",
        "nothing was changed",
        "check --tls-dir or STERNA_TLS_DIR; `sterna tls init` creates a new directory";
    StateOutdated = "ST8011", 7, "a job restored from a snapshot does not match its databases",
        "nothing was changed in either database; write blocks stay as they are",
        "cancel the job, then continue as docs/operations/recovery.md describes";
    VersionMismatch = "ST8012", 8, "two processes have different versions of Sterna",
        "the request was refused; nothing was changed",
        "use one version for all coordinators, workers and clients, as docs/operations/upgrade.md describes";
    NotBuilt = "ST9001", 1, "this feature is not implemented",
        "nothing was changed",
        "see CHANGELOG.md for the features of this version";
    Internal = "ST9999", 1, "internal error",
        "unknown; partitions recorded in the ledger are committed",
        "report a bug and include the output of `sterna events`";
}

impl Code {
    fn step_kind(self) -> StepKind {
        match self {
            Code::TargetNotEmpty | Code::SchemaDiffers => StepKind::RecreateTables,
            Code::SchemaDrift
            | Code::TargetDiffers
            | Code::TargetOther
            | Code::ReplayMismatch
            | Code::Differences => StepKind::ChangeTarget,
            _ => StepKind::General,
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A user-facing error. It contains no secrets, because the connector redacts them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub code: Code,
    /// The error description, including object names and the server's error message.
    pub what: String,
    /// Statements or commands that fix the error, if any are more specific than the code's default
    /// remedy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fixes: Vec<String>,
    /// The table at which CDC stopped, if reloading that table would resolve the error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// Boxed to keep `Result<_, Failure>` small.
    #[serde(
        default,
        rename = "remedies",
        skip_serializing_if = "FailureDetails::has_no_remedies"
    )]
    pub details: Box<FailureDetails>,
}

/// The typed values from which the text of a [`Failure`] was rendered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FailureDetails {
    remedies: Vec<RenderedRemedy>,
    #[serde(skip)]
    server_error: Option<ServerError>,
}

impl FailureDetails {
    fn has_no_remedies(&self) -> bool {
        self.remedies.is_empty()
    }
}

/// Links an entry of [`Failure::fixes`] to its remedy, even if callers reorder that list or a later
/// version renders the remedy differently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RenderedRemedy {
    fix: String,
    remedy: Remedy,
}

/// An error as a database reported it. Available only in the process that received it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerError {
    pub code: ServerCode,
    /// The server's message, followed by any details. Does not include the server's address.
    pub message: String,
}

/// A database's own identifier for an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerCode {
    Number(u32),
    SqlState(String),
    /// The driver did not provide a code.
    Unknown,
}

impl Failure {
    pub fn new(code: Code, what: impl Into<String>) -> Failure {
        Failure {
            code,
            what: what.into(),
            fixes: Vec::new(),
            table: None,
            details: Box::default(),
        }
    }

    /// Returns whether the error is caused by a specific value. That value stays in the change log,
    /// so retrying CDC cannot succeed.
    pub fn names_a_value(&self) -> bool {
        matches!(self.code, Code::NotRepresentable | Code::ValueChanged)
    }

    /// Returns whether resuming the job cannot help, but a resync can.
    pub fn needs_resync(&self) -> bool {
        self.code == Code::LogLost && self.remedies().iter().any(Remedy::resyncs)
    }

    /// Adds a statement or command that fixes the error in every kind of job.
    pub fn fix(self, fix: impl Into<String>) -> Failure {
        self.remedy(Remedy::step(fix))
    }

    /// Adds a manual step after which the job can be resumed.
    pub fn fix_and_resume(self, step: impl Into<String>) -> Failure {
        self.remedy(Remedy::step(step).then(Action::Resume))
    }

    /// Adds advice that depends on the kind of job or on how the job is run.
    pub fn remedy(mut self, remedy: impl Into<Remedy>) -> Failure {
        self.add_remedies([remedy.into()]);
        self
    }

    /// Appends `remedies` to [`Failure::fixes`].
    pub fn add_remedies(&mut self, remedies: impl IntoIterator<Item = Remedy>) {
        for remedy in remedies {
            self.push_rendered(remedy, RunMode::Cluster);
        }
    }

    /// Replaces all fixes by `remedies`, rendered for `mode`.
    pub fn set_remedies(&mut self, remedies: Vec<Remedy>, mode: RunMode) {
        self.fixes.clear();
        self.details.remedies.clear();
        for remedy in remedies {
            self.push_rendered(remedy, mode);
        }
    }

    fn push_rendered(&mut self, remedy: Remedy, mode: RunMode) {
        let fix = remedy.render(mode);
        self.fixes.push(fix.clone());
        self.details.remedies.push(RenderedRemedy { fix, remedy });
    }

    /// The typed form of each entry of [`Failure::fixes`]. Text without one applies to every kind of job.
    pub fn remedies(&self) -> Vec<Remedy> {
        let typed = |fix: &String| {
            let known = self.details.remedies.iter().find(|known| known.fix == *fix);
            known.map_or_else(|| Remedy::step(fix), |known| known.remedy.clone())
        };
        self.fixes.iter().map(typed).collect()
    }

    /// Records the database error that caused this failure.
    pub fn caused_by(mut self, code: ServerCode, message: impl Into<String>) -> Failure {
        let message = message.into();
        self.details.server_error = Some(ServerError { code, message });
        self
    }

    /// Takes over the database error of the failure that this one explains.
    pub fn with_cause_of(mut self, other: &Failure) -> Failure {
        self.details.server_error = other.server_error().cloned();
        self
    }

    /// The database error that caused this failure, if any.
    pub fn server_error(&self) -> Option<&ServerError> {
        self.details.server_error.as_ref()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}: {}", self.code, self.code.title(), self.what)
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_unique_and_complete() {
        let mut seen = std::collections::BTreeSet::new();
        for code in Code::ALL {
            assert!(seen.insert(code.as_str()), "{code} twice");
            assert!(code.exit() != 0 && !code.title().is_empty());
            assert!(
                !code.effect().is_empty() && !code.fix().is_empty(),
                "{code}"
            );
        }
    }

    #[test]
    fn plain_fixes_are_not_classified_by_their_wording() {
        let fix = "avoid --target-mode recreate";
        let failure = Failure::new(Code::Usage, "").fix(fix);
        assert_eq!(failure.remedies(), [Remedy::step(fix)]);
    }
}
