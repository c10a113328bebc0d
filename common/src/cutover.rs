//! Moving the authority over a job's data from one end to the other, and back: who has it, what the user
//! sets, what each step asks of a worker. The order of the steps is in `state/cutover.rs`.

pub mod back;
mod decide;
pub mod definitions;
pub mod numbers;
mod stop;

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::check::End;
use crate::id::{JobId, TableNo};

pub use self::decide::{decide, estimated_stop_ms, is_near, lag};
pub use self::stop::Stop;

/// One end of a job, by the job's own words. Applications write at the one that has the **authority**.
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
    pub fn other(self) -> Side {
        match self {
            Side::Source => Side::Target,
            Side::Target => Side::Source,
        }
    }

    pub fn is_source(&self) -> bool {
        *self == Side::Source
    }

    /// As checks name it.
    pub fn end(self) -> End {
        match self {
            Side::Source => End::Source,
            Side::Target => End::Target,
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

/// `[cutover]` of a job file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CutoverOptions {
    /// Writes are stopped only while the other side is no further behind.
    pub max_lag_ms: u64,
    /// From the first client that is held to the commit point; after it everything is as it was.
    pub max_write_stop_ms: u64,
    /// How old the last comparison of both ends may be; None = none is asked for.
    pub max_proof_age_ms: Option<u64>,
    /// Changes of the new side are applied at the old one, so that there is a way back.
    pub reverse: bool,
    /// Those who write at the source.
    #[serde(skip_serializing_if = "Stop::is_triggers")]
    pub stop: Stop,
    /// Holds the clients, where something in front of the database can.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hook>,
    /// Leads the clients to the new side.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switch: Option<Hook>,
    /// Lets held clients go on; also after an abort.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<Hook>,
}

impl Default for CutoverOptions {
    fn default() -> Self {
        CutoverOptions {
            max_lag_ms: 2_000,
            max_write_stop_ms: 30_000,
            max_proof_age_ms: Some(86_400_000),
            reverse: true,
            stop: Stop::Triggers,
            hold: None,
            switch: None,
            release: None,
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
                Stop::Hook(hook) => Some(hook),
                _ => None,
            },
        }
    }
}

/// What is run or asked outside.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    pub run: HookRun,
    /// Until then it must have worked.
    pub timeout_ms: u64,
}

/// See [`Hook`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HookRun {
    /// A program with its arguments, where the worker runs; no shell.
    Exec(Vec<String>),
    /// POST with a [`HookCall`] as JSON; 2xx = done.
    Http(String),
}

/// Which of the hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HookKind {
    Hold,
    Switch,
    Release,
    /// Nobody but Sterna may write at the source any more. It and `Open` are the hook `stop`.
    Close,
    /// Applications may write there again.
    Open,
}

impl HookKind {
    /// One lower-case word, by which a hook is told what it is called for.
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

/// What a hook is told. URLs hold no password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookCall {
    pub job: String,
    pub hook: HookKind,
    /// Grows with every cutover and every way back of the job.
    pub round: u32,
    /// Where applications shall write from now on, or, with `hold` and after an abort, where they do. With
    /// `close` and `open` the source, which these are about.
    pub authority: Side,
    pub source_url: String,
    pub target_url: String,
}

/// What a column that counts by itself, or a sequence, would give next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Number {
    /// None = a sequence of no table.
    pub table: Option<TableNo>,
    /// The column's or the sequence's name.
    pub name: String,
    pub next: u64,
}

/// A step of a cutover that a worker takes. Repeatable, as every task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub round: u32,
    /// The new side: who is to have the authority, or has got it.
    pub to: Side,
    pub act: Act,
    /// Nothing follows from it: whoever asks wants to know at once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Clients are held, and the guards were counted before: that isn't done while they wait.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// Of [`Act::Look`], as it is when that is given out: what others wrote at the new side matters only where
    /// nobody will see it.
    #[serde(default)]
    pub proven: Proven,
    /// No round has come to its commit point yet: the job itself feeds the target.
    #[serde(default)]
    pub is_first: bool,
    /// Tables of the plan that the source has dropped: they have no guards and no counters.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub dropped: BTreeSet<TableNo>,
}

/// Whether the rows of both ends are known to be equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Proven {
    #[default]
    Never,
    /// They were in every table, by a comparison that was asked for so many milliseconds before. No moment: whoever
    /// looks has another clock.
    Before(u64),
    /// Every table is compared while writes stand.
    Meanwhile,
}

/// See [`Move`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Act {
    /// Find everything that could be in the way, at both ends; change nothing.
    Look,
    /// Make the gates: that of the new side closed, that of the old side open.
    Arm,
    Hook {
        hook: HookKind,
        /// Who has the authority when it is called.
        authority: Side,
    },
    /// Close the old side's gate. Behind the commit point: of a side that was gone before it took a write,
    /// should it come back.
    Close,
    /// With both sides closed: bring the counters of the new side beyond the old one's, then read where
    /// its log stands: what comes later there is the applications' own.
    Settle,
    Open {
        side: Side,
    },
    /// Remove the gate.
    Disarm {
        side: Side,
    },
    /// The same at a side whose rows came from the other one: its counters are brought beyond them first.
    Lift {
        side: Side,
    },
    /// Of a first round that is given up: remove the source's triggers and events that were made at the target.
    /// They would act on what is applied there from now on.
    TakeBack,
}

impl Act {
    /// One lower-case word for logs, events and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Act::Look => "look",
            Act::Arm => "arm",
            Act::Hook { hook, .. } => hook.name(),
            Act::Close => "close",
            Act::Settle => "settle_numbers",
            Act::Open { .. } => "open",
            Act::Disarm { .. } => "disarm",
            Act::Lift { .. } => "lift",
            Act::TakeBack => "take_back",
        }
    }

    /// It lets applications go on, and so needs no server but the one that it is about: the other may be gone.
    pub fn lets_go(&self) -> bool {
        match self {
            Act::Hook { hook, .. } => *hook != HookKind::Hold,
            Act::Open { .. } | Act::Disarm { .. } | Act::Lift { .. } => true,
            Act::Look | Act::Arm | Act::Close | Act::Settle | Act::TakeBack => false,
        }
    }
}

/// What makes a job the stream that feeds the side without the authority, see [`crate::state`]'s cutover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reverse {
    /// The job whose ends these are.
    pub of: JobId,
    /// The round after whose commit point it begins.
    pub round: u32,
    /// The side that it applies changes to, by that job's words.
    pub feeds: Side,
    /// Tables and columns of its source whose values the first copy made others of, with the user's leave.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlike: Vec<(String, String)>,
}
