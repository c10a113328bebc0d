//! Fault injection points, at which a test or a failure drill can crash the process, delay it or
//! simulate a lost response. They are enabled with `STERNA_FAULT=name=action[,name=action]`; a
//! disabled point costs two atomic loads. This module only defines and parses the points; callers
//! perform the actions.

use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};

/// The environment variable that names a directory through which a drill holds running processes. While
/// a file there has the name of a worker's fault point or of a [`step_point`], a process that reaches
/// that point waits, and keeps appending its process id to the file.
pub const HOLD_DIR_VARIABLE: &str = "STERNA_HOLD_DIR";

/// Returns the name of the point before the leader's proposals and directives during a cutover step.
pub fn step_point(step: &impl fmt::Debug) -> String {
    format!("leader-in-{step:?}").to_lowercase()
}

macro_rules! faults {
    ($( $name:ident = $text:literal: $doc:literal; )*) => {
        /// A named point in the code at which a fault can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Fault { $( #[doc = $doc] $name, )* }

        impl Fault {
            pub const ALL: &'static [Fault] = &[$(Fault::$name),*];

            pub fn as_str(self) -> &'static str {
                match self { $(Fault::$name => $text),* }
            }
        }
    };
}

faults! {
    // Communication between a worker and the leader.
    WorkerBeforeReport = "worker-before-report": "A worker's report is ready but not yet sent.";
    WorkerAfterDirectives = "worker-after-directives": "A worker has received directives but not yet acted on them.";
    WorkerAfterContext = "worker-after-context": "A worker has fetched the job and its plan for a work unit.";
    // Copying a partition, in the worker.
    WorkerBeforeBegin = "worker-before-begin": "A partition has been assigned but not yet started.";
    WorkerAfterBegin = "worker-after-begin": "The fence is raised and the partition's transaction is open.";
    WorkerMidRead = "worker-mid-read": "Some rows of a partition have been read from the source.";
    WorkerMidLoad = "worker-mid-load": "Some rows of a partition have been loaded into the target.";
    WorkerBeforePrepare = "worker-before-prepare": "All rows are loaded, but the transaction is not yet prepared.";
    WorkerAfterPrepare = "worker-after-prepare": "The transaction is prepared, but this is not yet reported.";
    WorkerAfterAck = "worker-after-ack": "The prepare is acknowledged, but the commit decision has not arrived.";
    WorkerBeforeCommit = "worker-before-commit": "The commit decision has arrived, but the transaction is not yet committed.";
    WorkerAfterCommit = "worker-after-commit": "The transaction is committed, but this is not yet reported.";
    WorkerBeforeRollback = "worker-before-rollback": "The transaction is abandoned but not yet rolled back.";
    WorkerAfterRollback = "worker-after-rollback": "The transaction is rolled back, but this is not yet reported.";
    // Copying a partition, in the target connector.
    TargetBeforeKill = "target-before-kill": "The session of an older epoch has been found but not yet killed (not reached on \
         SQLite).";
    TargetAfterKill = "target-after-kill": "The session of an older epoch has been killed (not reached on SQLite).";
    TargetBeforeEnd = "target-before-end": "A prepared transaction of an older epoch has been found but not yet resolved (not \
         reached on SQLite).";
    TargetAfterEnd = "target-after-end": "A prepared transaction of an older epoch is resolved, but this is not yet reported \
         (not reached on SQLite).";
    TargetBeforeFence = "target-before-fence": "All older transactions are resolved, but the fence is not yet raised.";
    TargetAfterFence = "target-after-fence": "The fence is raised, but the transaction is not yet open.";
    TargetBeforeBooks = "target-before-books": "The loaded rows are counted, but the fence and ledger rows are not yet written.";
    TargetAfterBooks = "target-after-books": "The fence and ledger rows are written, but the transaction is not yet prepared.";
    TargetInDoubt = "target-in-doubt": "The outcome of COMMIT is unknown, and the ledger has not yet been read.";
    // Tasks.
    WorkerBeforeTask = "worker-before-task": "A task has been assigned but not yet started.";
    WorkerAfterTask = "worker-after-task": "A task has finished, but this is not yet reported.";
    InspectMidway = "inspect-midway": "The source has been inspected, but possibly not the target.";
    InspectMidSample = "inspect-mid-sample": "The keys of some tables have been sampled.";
    CreateBeforeBooks = "create-before-books": "The fence and ledger tables are about to be created.";
    CreateAfterBooks = "create-after-books": "The fence and ledger tables exist, but no user table has been created.";
    CreateMidway = "create-midway": "Some tables, or objects that they depend on, have been created.";
    IndexMidway = "index-midway": "Some indexes of a table have been created (MySQL creates all but full-text indexes \
         at once).";
    FollowBeforeApply = "follow-before-apply": "Changes are buffered but not yet sent to the target.";
    FollowAfterApply = "follow-after-apply": "Changes are applied in the open target transaction, but the checkpoint may not be \
         written yet.";
    FollowBeforeCommit = "follow-before-commit": "Changes are applied, but their transaction is not yet committed.";
    FollowAfterCommit = "follow-after-commit": "The changes and the checkpoint are committed, but the worker has not yet seen the \
         result.";
    JoinBeforeExchange = "join-before-exchange": "A reloaded table has caught up, but has not yet been swapped with the old table.";
    JoinMidway = "join-midway": "The reloaded table is swapped in and the old one is about to be dropped (PostgreSQL, \
         SQLite: nothing has changed yet).";
    JoinAfterExchange = "join-after-exchange": "The table swap is complete, but the checkpoint does not yet record it.";
    ForeignKeysMidway = "foreign-keys-midway": "Some foreign keys of a table exist, the last possibly not validated (not reached on \
         MySQL or SQLite).";
    ObjectsMidway = "objects-midway": "Some views, routines or triggers have been created.";
    VerifyMidway = "verify-midway": "Some rows have been read back for verification.";
    ResolveMidway = "resolve-midway": "Some transactions are resolved, and the metadata tables still exist.";
    ResolveBeforeForget = "resolve-before-forget": "All transactions are resolved, and the job's metadata is about to be removed.";
    ResolveAfterForget = "resolve-after-forget": "The job's metadata is removed, but this is not yet reported.";
    // The leader.
    LeaderBeforeBegin = "leader-before-begin": "A leader is elected but has not yet confirmed which entries are committed.";
    LeaderBeforePropose = "leader-before-propose": "A batch of commands is ready but not yet proposed.";
    LeaderAfterPropose = "leader-after-propose": "A batch of commands is in the Raft log, but workers have not been notified.";
    LeaderBeforeDirectives = "leader-before-directives": "Directives are about to be sent to the workers.";
    AdminAfterSubmit = "admin-after-submit": "A submitted job is in the Raft log, but the client has no response yet.";
    // The Raft store.
    RaftBeforeVote = "raft-before-vote": "A vote is about to be written.";
    RaftAfterVote = "raft-after-vote": "A vote is durable but not yet acknowledged.";
    RaftBeforeAppend = "raft-before-append": "Entries are about to be written.";
    RaftAfterAppend = "raft-after-append": "Entries are durable but not yet acknowledged.";
    RaftBeforeApply = "raft-before-apply": "Committed entries are about to be applied.";
    RaftBeforeSnapshot = "raft-before-snapshot": "A snapshot is about to be written.";
    RaftAfterSnapshot = "raft-after-snapshot": "A Raft snapshot is durable but not yet acknowledged.";
    RaftBeforeInstall = "raft-before-install": "A leader's snapshot is about to be installed.";
    RaftAfterInstall = "raft-after-install": "A leader's snapshot is installed but not yet acknowledged.";
    RaftBeforePurge = "raft-before-purge": "Log entries covered by a snapshot are about to be purged.";
    // Cutover steps. At each point, the completed step has not yet been reported.
    CutoverLooked = "cutover-looked": "The cutover's preflight checks have run on both sides.";
    CutoverArmMidway = "cutover-arm-midway": "The write block is installed on the new side but not on the old side.";
    CutoverArmed = "cutover-armed": "The write block is installed on both sides.";
    CutoverHeld = "cutover-held": "Client traffic is paused.";
    CutoverCloseMidway = "cutover-close-midway": "New writes are blocked on the old side, but open write transactions have not been \
         awaited (except on SQLite).";
    CutoverClosed = "cutover-closed": "All writes are blocked on the old side.";
    CutoverDrained = "cutover-drained": "The last changes have been applied to the new side.";
    CutoverSealed = "cutover-sealed": "Replication to the new side is fenced off.";
    CutoverSettleMidway = "cutover-settle-midway": "The new side's sequences are advanced, but its change log position has not yet been \
         read.";
    CutoverSettled = "cutover-settled": "The new side's sequences are advanced and its change log position has been read.";
    CutoverBeforeSwitch = "cutover-before-switch": "The new side is about to become the active side.";
    CutoverAfterSwitch = "cutover-after-switch": "The switch of the active side is in the Raft log, but workers have not been notified.";
    CutoverOpened = "cutover-opened": "A side accepts writes again.";
    CutoverSwitched = "cutover-switched": "Client traffic has been switched to the new side.";
    CutoverReleased = "cutover-released": "Paused clients have been resumed.";
    CutoverDisarmed = "cutover-disarmed": "The write block has been removed from a side.";
    JoinBeforeReplay = "join-before-replay": "The source logs a reloaded table for the main job; the reload has not applied its last changes.";
    JoinAfterReplay = "join-after-replay": "A reload has applied its last changes; the main job has not caught up with it.";
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl std::str::FromStr for Fault {
    type Err = String;
    fn from_str(text: &str) -> Result<Fault, String> {
        let found = Fault::ALL.iter().find(|fault| fault.as_str() == text);
        found
            .copied()
            .ok_or_else(|| format!("unknown fault point {text:?}"))
    }
}

/// The fault to inject at an enabled point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultAction {
    /// The process exits immediately, as with `kill -9`.
    Exit,
    /// The caller waits that many milliseconds.
    Stall(u64),
    /// The caller waits as long as this file exists.
    Hold(&'static str),
    /// The caller gets an error although the work was done.
    LoseAnswer,
}

impl std::str::FromStr for FaultAction {
    type Err = String;
    fn from_str(text: &str) -> Result<FaultAction, String> {
        match text.split_once(':') {
            None if text == "exit" => Ok(FaultAction::Exit),
            None if text == "lose-answer" => Ok(FaultAction::LoseAnswer),
            Some(("stall", ms)) => ms
                .parse()
                .map(FaultAction::Stall)
                .map_err(|_| format!("{ms:?} is not a number of milliseconds")),
            // Leaking is acceptable, because this is parsed once at startup.
            Some(("hold", file)) if !file.is_empty() => {
                Ok(FaultAction::Hold(file.to_owned().leak()))
            }
            _ => Err(format!(
                "unknown fault action {text:?}: expected exit, stall:MS, hold:FILE or \
                 lose-answer"
            )),
        }
    }
}

/// An enabled fault point. It fires once, when it is reached for the `after`-th time (counting from
/// 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EnabledFault {
    pub fault: Fault,
    pub action: FaultAction,
    pub after: u32,
}

/// The fault points enabled in this process, each with a hit counter. The caller performs the
/// returned actions.
#[derive(Debug, Default)]
pub struct FaultRegistry {
    points: Vec<(EnabledFault, AtomicU32)>,
}

impl FaultRegistry {
    /// Builds the registry from the value of `STERNA_FAULT`.
    pub fn from_text(text: &str) -> Result<FaultRegistry, String> {
        let armed = parse_faults(text)?.into_iter();
        Ok(FaultRegistry {
            points: armed.map(|armed| (armed, AtomicU32::new(0))).collect(),
        })
    }

    /// Counts a hit of `fault` and returns the action to perform, if the point fires now.
    pub fn hit(&self, fault: Fault) -> Option<FaultAction> {
        let mut action = None;
        for (armed, hits) in self.points.iter().filter(|(armed, _)| armed.fault == fault) {
            if hits.fetch_add(1, Ordering::Relaxed) + 1 == armed.after {
                action = Some(armed.action);
            }
        }
        action
    }
}

/// Parses a comma-separated list of `name=action[@N]`, such as `worker-after-prepare=exit@3`. File
/// paths must not contain a comma or `@`.
pub(crate) fn parse_faults(text: &str) -> Result<Vec<EnabledFault>, String> {
    let mut armed = Vec::new();
    for item in text.split(',').filter(|item| !item.is_empty()) {
        let (name, rest) = item
            .split_once('=')
            .ok_or_else(|| format!("invalid fault {item:?}: expected NAME=ACTION"))?;
        let (action, after) = match rest.split_once('@') {
            None => (rest, 1),
            Some((action, n)) => (
                action,
                n.parse()
                    .map_err(|_| format!("the hit count {n:?} is not a number"))?,
            ),
        };
        armed.push(EnabledFault {
            fault: name.parse()?,
            action: action.parse()?,
            after,
        });
    }
    Ok(armed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_fires_once_at_the_given_hit() {
        let armory = FaultRegistry::from_text("worker-mid-load=exit@2").expect("valid");
        assert_eq!(armory.hit(Fault::WorkerMidLoad), None);
        assert_eq!(armory.hit(Fault::WorkerAfterCommit), None);
        assert_eq!(armory.hit(Fault::WorkerMidLoad), Some(FaultAction::Exit));
        assert_eq!(armory.hit(Fault::WorkerMidLoad), None);
        assert!(FaultRegistry::from_text("nonsense").is_err());
        assert_eq!(FaultRegistry::default().hit(Fault::WorkerMidLoad), None);
    }

    #[test]
    fn faults_are_parsed_by_name() {
        let armed =
            parse_faults("worker-after-prepare=exit@3,worker-mid-load=stall:50").expect("valid");
        assert_eq!(
            armed,
            [
                EnabledFault {
                    fault: Fault::WorkerAfterPrepare,
                    action: FaultAction::Exit,
                    after: 3
                },
                EnabledFault {
                    fault: Fault::WorkerMidLoad,
                    action: FaultAction::Stall(50),
                    after: 1
                },
            ]
        );
        let held = parse_faults("worker-mid-load=hold:/tmp/held@2").expect("valid");
        assert_eq!(held[0].action, FaultAction::Hold("/tmp/held"));
        for fault in Fault::ALL {
            assert_eq!(fault.as_str().parse(), Ok(*fault));
        }
        for bad in [
            "x=exit",
            "worker-mid-load",
            "worker-mid-load=boom",
            "worker-mid-load=hold:",
            "worker-mid-load=exit@x",
        ] {
            assert!(parse_faults(bad).is_err(), "{bad}");
        }
    }
}
