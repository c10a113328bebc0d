//! Cutover and failback: the active side, the user's options and hooks, and the actions that
//! workers perform. The replicated state machine defines the order of the steps.
//!
//! The *active side* is the database that applications write to. A cutover attempt moves it from
//! the *old side* to the *new side*.

pub mod block_scope;
pub mod downtime_measurement;
pub mod group;
pub mod key_generators;
pub mod merged_sequences;
pub mod mirrored_objects;
pub mod named_sequences;
pub mod refusal;
pub mod retained_tables;
pub mod reverse_replication_plan;
pub mod schema_changes;
pub mod sequence_values;
pub mod shard_sequences;
pub mod target_only_columns;
pub mod translated_schema;

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::id::{JobId, JobUid, TableNo};
use crate::base::secret_ref::SecretRef;
use crate::plan::preflight_result::CheckScope;

/// The source or target of the original job, regardless of the current replication direction.
/// Applications write to the **active side**.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    #[default]
    Source,
    Target,
}

impl Side {
    /// Returns the warning that a user confirms before this side becomes the active side.
    pub fn switch_warning(self) -> String {
        format!(
            "This blocks writes on the {} and switches applications to the {self}.",
            self.other()
        )
    }

    /// Returns the `sterna` command that makes this side the active side.
    pub fn switch_command(self) -> &'static str {
        match self {
            Side::Source => "reverse",
            Side::Target => "cutover",
        }
    }

    pub fn other(self) -> Side {
        match self {
            Side::Source => Side::Target,
            Side::Target => Side::Source,
        }
    }

    pub fn is_source(&self) -> bool {
        *self == Side::Source
    }

    /// Converts the side to the scope used in check results.
    pub fn end(self) -> CheckScope {
        match self {
            Side::Source => CheckScope::Source,
            Side::Target => CheckScope::Target,
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.end().word())
    }
}

impl std::str::FromStr for Side {
    type Err = ();
    fn from_str(text: &str) -> Result<Side, ()> {
        let both = [Side::Source, Side::Target];
        let found = both.into_iter().find(|side| side.to_string() == text);
        found.ok_or(())
    }
}

/// The `[cutover]` section of a job file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CutoverOptions {
    /// Maximum replication lag at which a cutover may start blocking writes.
    pub max_lag_ms: u64,
    /// Maximum write downtime, from pausing the first client to the commit point. If it is
    /// exceeded, the cutover is rolled back.
    pub max_write_stop_ms: u64,
    /// Maximum age of the last verification; `None` if no verification is required.
    pub max_proof_age_ms: Option<u64>,
    /// Whether to replicate from the new side to the old side after the cutover, which allows
    /// failback.
    pub reverse: bool,
    /// The method used to block writes on the source.
    #[serde(skip_serializing_if = "WriteBlockMethod::is_triggers")]
    pub stop: WriteBlockMethod,
    /// The hook that pauses client traffic, for example in a proxy or connection pooler.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hook>,
    /// The hook that switches client traffic to the new side.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switch: Option<Hook>,
    /// The hook that resumes paused clients. It also runs after an abort.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<Hook>,
    /// The application's account, which must be able to log in to the new side.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probe: Option<LoginProbe>,
}

/// An account with which a cutover tests the login to the new side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginProbe {
    pub user: String,
    pub password: Option<SecretRef>,
}

impl Default for CutoverOptions {
    fn default() -> Self {
        CutoverOptions {
            max_lag_ms: 2_000,
            max_write_stop_ms: 30_000,
            max_proof_age_ms: Some(86_400_000),
            reverse: true,
            stop: WriteBlockMethod::Triggers,
            hold: None,
            switch: None,
            release: None,
            probe: None,
        }
    }
}

impl CutoverOptions {
    pub fn is_default(&self) -> bool {
        *self == CutoverOptions::default()
    }

    pub fn hook(&self, kind: HookKind) -> Option<&Hook> {
        match kind {
            HookKind::Hold => self.hold.as_ref(),
            HookKind::Switch => self.switch.as_ref(),
            HookKind::Release => self.release.as_ref(),
            HookKind::Close | HookKind::Open => match &self.stop {
                WriteBlockMethod::Hook(hook) => Some(hook),
                _ => None,
            },
        }
    }
}

/// An external program or HTTP endpoint that is called during a cutover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    pub run: HookRun,
    /// Time within which the hook must succeed.
    pub timeout_ms: u64,
}

/// The way a [`Hook`] is invoked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HookRun {
    /// A program and its arguments, run on the worker's host without a shell.
    Exec(Vec<String>),
    /// A URL that receives a POST request with a [`HookCall`] as JSON. Any 2xx status means
    /// success.
    Http(String),
}

/// The purpose of a hook call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HookKind {
    Hold,
    Switch,
    Release,
    /// Block writes on the source for all clients except Sterna. The `stop` hook handles this call
    /// and `Open`.
    Close,
    /// Allow applications to write to the source again.
    Open,
}

impl HookKind {
    /// Returns the lower-case name that tells a hook why it is called.
    pub fn name(self) -> &'static str {
        match self {
            HookKind::Hold => "hold",
            HookKind::Switch => "switch",
            HookKind::Release => "release",
            HookKind::Close => "close",
            HookKind::Open => "open",
        }
    }
}

/// The arguments passed to a hook. The URLs contain no passwords.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookCall {
    pub job: String,
    pub hook: HookKind,
    /// The attempt number, which increases with each cutover or failback of the job.
    pub round: u32,
    /// The side that applications must write to from now on. For `hold` and after an abort, the
    /// currently active side. For `close` and `open`, always the source.
    pub authority: Side,
    pub source_url: String,
    pub target_url: String,
}

/// The next value of a sequence or AUTO_INCREMENT column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequenceValue {
    /// The owning table; `None` for a standalone sequence.
    pub table: Option<TableNo>,
    /// The column's or the sequence's name.
    pub name: String,
    pub next: u64,
}

/// A cutover step that a worker performs. Like every task, it is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutoverTask {
    pub round: u32,
    /// The side that this attempt makes, or has made, the active side.
    pub to: Side,
    pub act: CutoverOperation,
    /// Whether the step belongs to a dry run, which changes nothing and reports its result
    /// immediately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Whether clients are paused. The write-blocking triggers were counted earlier and are not
    /// counted again while clients wait. For `Disarm`, see [`CutoverTask::drops_only_triggers`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// For [`CutoverOperation::Look`], the verification status when the task is assigned. Writes by
    /// other sessions to the new side matter only if no verification covers them.
    #[serde(default)]
    pub proven: VerificationCoverage,
    /// Whether no attempt has reached its commit point yet, so that the original job still
    /// replicates to the target.
    #[serde(default)]
    pub is_first: bool,
    /// Planned tables that were dropped on the source. They have no write-blocking triggers or
    /// sequences.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dropped: BTreeSet<TableNo>,
    /// Whether the job that replicates to the new side also replicates schema changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mirrored: bool,
    /// Whether the attempt was requested with `--no-reverse`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_reverse: bool,
}

impl CutoverTask {
    /// Returns whether the step leads to the commit point, so that its worker must have checked the
    /// hooks. `Close` is not one, because it also runs after an emergency failback.
    pub fn needs_checked_hooks(&self) -> bool {
        matches!(
            self.act,
            CutoverOperation::Arm
                | CutoverOperation::Settle
                | CutoverOperation::Hook {
                    hook: HookKind::Hold,
                    ..
                }
        )
    }

    /// Returns whether the task drops the triggers of the active side but keeps its switch, which
    /// records the fencing token and that the side is active.
    pub fn drops_only_triggers(&self) -> bool {
        self.held && matches!(self.act, CutoverOperation::Disarm { .. })
    }
}

/// The extent to which source and target have been verified to be equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerificationCoverage {
    #[default]
    Never,
    /// All tables were equal in a verification requested this many milliseconds ago. An age is used
    /// because the worker's clock may differ from the leader's.
    Before(u64),
    /// All tables will be verified while writes are blocked.
    Meanwhile,
}

/// The action that a [`CutoverTask`] performs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CutoverOperation {
    /// Run the cutover's preflight checks on both sides, without changing anything.
    Look,
    /// Compare the schemas, and rehearse the objects and privileges of the new side. Like
    /// `RejectLateDdl`, this is a task of the job that replicates to the new side.
    CheckDefinitions,
    /// Log in to the new side as the application.
    Probe,
    /// With writes blocked, check that no table or column was added since the checks.
    RejectLateDdl,
    /// Install the write blocks: enabled on the new side, disabled on the old side.
    Arm,
    Hook {
        hook: HookKind,
        /// The active side at the time of the call.
        authority: Side,
    },
    /// Block writes on the old side. After the commit point, this blocks a side that became
    /// unreachable before accepting any write, in case it returns.
    Close,
    /// With writes blocked on both sides, advance the new side's sequences past the old side's,
    /// then read its change log position. All later changes there are application writes.
    Settle,
    Open {
        side: Side,
    },
    /// Remove the write block from a side.
    Disarm {
        side: Side,
    },
    /// Remove the write block from a side that received replicated rows, after advancing its
    /// sequences past those rows.
    Lift {
        side: Side,
    },
    /// When the first cutover is aborted, drop the source's triggers and events that were created
    /// on the target. They would otherwise act on replicated changes.
    TakeBack,
}

impl CutoverOperation {
    /// Returns the action's name for logs, events and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            CutoverOperation::Look => "look",
            CutoverOperation::CheckDefinitions => "check_definitions",
            CutoverOperation::Probe => "probe",
            CutoverOperation::RejectLateDdl => "reject_late_ddl",
            CutoverOperation::Arm => "arm",
            CutoverOperation::Hook { hook, .. } => hook.name(),
            CutoverOperation::Close => "close",
            CutoverOperation::Settle => "settle_numbers",
            CutoverOperation::Open { .. } => "open",
            CutoverOperation::Disarm { .. } => "disarm",
            CutoverOperation::Lift { .. } => "lift",
            CutoverOperation::TakeBack => "take_back",
        }
    }

    /// Returns whether the action is needed for applications to resume writing. Such an action
    /// needs only its own server, because the other one may be down.
    pub fn lets_go(&self) -> bool {
        match self {
            CutoverOperation::Hook { hook, .. } => *hook != HookKind::Hold,
            CutoverOperation::Open { .. }
            | CutoverOperation::Disarm { .. }
            | CutoverOperation::Lift { .. } => true,
            CutoverOperation::Look
            | CutoverOperation::CheckDefinitions
            | CutoverOperation::Probe
            | CutoverOperation::RejectLateDdl
            | CutoverOperation::Arm
            | CutoverOperation::Close
            | CutoverOperation::Settle
            | CutoverOperation::TakeBack => false,
        }
    }
}

/// The settings of a reverse replication job, which replicates from the active side to the inactive
/// side after a cutover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReverseReplication {
    /// The original job that was cut over.
    pub of: JobId,
    /// The cutover attempt after whose commit point replication starts.
    pub round: u32,
    /// The side of the original job to which changes are applied.
    pub feeds: Side,
    /// The (table, column) pairs in this job's source whose values the initial copy changed through
    /// an accepted loss.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlike: Vec<(String, String)>,
    /// The UID of the original job, which names its write blocks. `None` if an older version created
    /// this job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<JobUid>,
    /// Whether the job also replicates schema changes, by reloading tables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mirrors_schema: bool,
}

impl ReverseReplication {
    /// Returns the settings of a job that replicates a fixed list of tables.
    pub fn new(of: JobId, round: u32, feeds: Side) -> ReverseReplication {
        ReverseReplication {
            of,
            round,
            feeds,
            unlike: Vec::new(),
            owner: None,
            mirrors_schema: false,
        }
    }
}

/// The result of installing the write blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledBlocks {
    /// The longest time for which that made one table of the old side unavailable.
    pub blocked_ms: u64,
    pub unrelated: UnrelatedObjects,
}

/// What only the new side of a switch has, and reverse replication therefore excludes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnrelatedObjects {
    pub databases: Vec<String>,
    pub tables: Vec<String>,
    /// Those of `tables` that are excluded only while they are unchanged.
    pub retained_tables: Vec<retained_tables::RetainedTable>,
    pub columns: Vec<TargetOnlyColumn>,
}

/// A column of a target table that its source table lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetOnlyColumn {
    /// The full name of the table on the target.
    pub table: String,
    pub name: String,
}

impl TargetOnlyColumn {
    pub fn new(table: &str, name: &str) -> TargetOnlyColumn {
        TargetOnlyColumn {
            table: table.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// The method of blocking writes on the source: `stop` under `[cutover]`. All methods except
/// triggers can be bypassed, so the source's change log is checked for late writes before the
/// commit point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteBlockMethod {
    /// A trigger on every table, installed in advance, rejects writes once a flag is set.
    #[default]
    Triggers,
    /// The database or its whole server is made read-only for all clients except Sterna.
    ReadOnly,
    /// The operator stops the writers and confirms it.
    ByHand,
    /// A user-supplied program or HTTP endpoint blocks the writes.
    Hook(Hook),
}

impl WriteBlockMethod {
    pub fn is_triggers(&self) -> bool {
        *self == WriteBlockMethod::Triggers
    }
}
