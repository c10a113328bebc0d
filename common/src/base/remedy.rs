//! Typed advice for recovering from a failure.
//!
//! A remedy is a manual step, a Sterna action, or a step followed by an action. Code that adapts
//! advice to a job decides on [`StepKind`] and [`Action`], never on the text.

use serde::{Deserialize, Serialize};

/// The wording of an [`Action`] as a literal, so that the error table can use it in `concat!`.
macro_rules! action_text {
    (Resume) => {
        "resume the job (`sterna resume`)"
    };
    (Resync) => {
        "sterna resync -j JOB"
    };
    (Recreate) => {
        "run again with --target-mode recreate"
    };
}
pub(crate) use action_text;

/// One way to recover, rendered as `STEP, then ACTION: EFFECT` without the parts that are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Remedy {
    pub kind: StepKind,
    pub step: String,
    pub action: Option<Action>,
    pub effect: String,
    /// The job that [`Action::Resync`] names. Empty until the remedy is adapted to a job.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub job: String,
    /// The names of the failed tables that [`Action::Reload`] copies again, separated by commas.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub tables: String,
}

/// The kind of change that the manual step of a [`Remedy`] makes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepKind {
    /// Modifies the target database, which is impossible for a backup.
    ChangeTarget,
    /// Drops and recreates target tables.
    RecreateTables,
    /// Removes a table from the job.
    ExcludeTable,
    /// Gives a function on the target the schemas in which to look up unqualified names.
    SetSearchPath,
    /// Repeats a resync or repair without one of its safeguards.
    Override,
    /// Applies to every kind of job.
    #[default]
    General,
}

/// An operation that the user asks Sterna to perform.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Resume,
    /// Restarts the job and drops its target tables.
    Recreate,
    /// Copies some tables again. `tables` is a list of patterns, quoted for the shell.
    Reload {
        job: String,
        tables: String,
    },
    /// Starts CDC from a new position and rewrites the rows that differ.
    Resync,
    /// Enables automatic handling of schema changes.
    ApplyDrift,
}

/// The way a job is run, which determines the commands that reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunMode {
    /// The job outlives the command that submitted it.
    Cluster,
    /// The job runs inside `sterna clone` and continues when that command is repeated.
    Embedded,
}

impl Action {
    pub fn render(&self, mode: RunMode) -> String {
        match (self, mode) {
            (Action::Resume, RunMode::Cluster) => action_text!(Resume).to_owned(),
            (Action::Resume, RunMode::Embedded) => "run the same command again".to_owned(),
            (Action::Recreate, _) => action_text!(Recreate).to_owned(),
            (Action::Reload { job, tables }, RunMode::Cluster) => {
                format!("sterna reload -j {job} -t {tables}")
            }
            (Action::Reload { tables, .. }, RunMode::Embedded) => {
                format!("run the same command with --reload {tables}")
            }
            (Action::Resync, RunMode::Cluster) => action_text!(Resync).to_owned(),
            (Action::Resync, RunMode::Embedded) => "run the same command with --resync".to_owned(),
            (Action::ApplyDrift, _) => {
                "use --drift apply (`drift = \"apply\"` in the job file)".to_owned()
            }
        }
    }
}

impl From<Action> for Remedy {
    fn from(action: Action) -> Remedy {
        Remedy::default().then(action)
    }
}

impl Remedy {
    /// A manual step of the given kind.
    pub fn new(kind: StepKind, step: impl Into<String>) -> Remedy {
        Remedy {
            kind,
            step: step.into(),
            ..Remedy::default()
        }
    }

    /// A manual step that applies to every kind of job.
    pub fn step(step: impl Into<String>) -> Remedy {
        Remedy::new(StepKind::General, step)
    }

    /// A manual step that modifies the target database.
    pub fn on_target(step: impl Into<String>) -> Remedy {
        Remedy::new(StepKind::ChangeTarget, step)
    }

    /// The automatic alternative to reloading a table after each schema change.
    pub fn apply_drift() -> Remedy {
        Remedy::from(Action::ApplyDrift)
            .effect("handles this and later schema changes automatically")
    }

    /// Sets the action that follows the manual step.
    pub fn then(mut self, action: Action) -> Remedy {
        self.action = Some(action);
        self
    }

    /// Sets the description of the result.
    pub fn effect(mut self, effect: impl Into<String>) -> Remedy {
        self.effect = effect.into();
        self
    }

    pub fn kind(&self) -> StepKind {
        self.kind
    }

    pub fn recreates_tables(&self) -> bool {
        self.kind == StepKind::RecreateTables || self.action == Some(Action::Recreate)
    }

    /// Returns whether the remedy recovers the failed job, rather than starting another.
    pub fn continues_job(&self) -> bool {
        self.action == Some(Action::Resume) || self.resyncs() || self.reloads_tables()
    }

    /// Records the failed `tables`, a comma-separated list of names.
    pub fn for_tables(mut self, tables: &str) -> Remedy {
        tables.clone_into(&mut self.tables);
        self
    }

    /// Returns whether the remedy is for the table `name`, which may itself contain a comma.
    pub fn is_for_table(&self, name: &str) -> bool {
        format!(",{},", self.tables).contains(&format!(",{name},"))
    }

    pub(crate) fn reloads_tables(&self) -> bool {
        matches!(self.action, Some(Action::Reload { .. }))
    }

    pub fn resyncs(&self) -> bool {
        self.action == Some(Action::Resync)
    }

    pub(crate) fn applies_drift(&self) -> bool {
        self.action == Some(Action::ApplyDrift)
    }

    /// The text for the user.
    pub fn render(&self, mode: RunMode) -> String {
        let mut text = self.step.clone();
        if let Some(action) = &self.action {
            if !text.is_empty() {
                text.push_str(", then ");
            }
            text.push_str(&match (action, mode) {
                (Action::Resync, RunMode::Cluster) if !self.job.is_empty() => {
                    format!("sterna resync -j {}", self.job)
                }
                _ => action.render(mode),
            });
        }
        if !self.effect.is_empty() {
            text.push_str(": ");
            text.push_str(&self.effect);
        }
        text
    }
}
