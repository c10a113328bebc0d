//! Decides what a schema change means for one target table. It performs no I/O.

use common::plan::definition_policy::DefinitionPolicy;
use common::schema::difference::ChangeAction;

/// How soon a change must be handled, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// A cutover has found the change. It reports what it cannot alter at once.
    DuringCutover,
    /// Only the catalog shows the change.
    Noticed,
    /// The stream has reported a change that keeps the rows.
    Reported,
    /// No further row of the table can be applied.
    Blocking,
}

/// How the target's table relates to a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TargetState {
    /// The user has made the change on the target too.
    Migrated,
    /// The table holds the new rows as it did the old ones.
    Sufficient,
    /// Both `Sufficient` and `AsBefore`, for a change of columns: the target would keep a dropped column,
    /// an old default or a missing `NOT NULL` unless it is altered.
    SufficientAsBefore,
    /// The affected columns have the source's old definition.
    AsBefore,
    Different,
}

/// Everything that the decision depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation {
    /// `None` with `--drift stop`.
    pub policy: Option<DefinitionPolicy>,
    pub urgency: Urgency,
    pub action: ChangeAction,
    /// Whether the table changes in more than its keys and metadata.
    pub is_redefined: bool,
    pub can_sync: bool,
    pub target: TargetState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Keep the plan. The stream or a schema comparison reports the change later.
    Postpone,
    /// Adopt only the indexes and foreign keys, without any DDL.
    RecordKeys,
    /// Adopt the new plan without any DDL.
    Adopt,
    Alter,
    Rebuild,
    /// Wait until the user has altered the target.
    Wait,
    Stop,
}

pub(super) fn decide(situation: Situation) -> Decision {
    use DefinitionPolicy as Policy;
    let Situation {
        policy,
        urgency,
        action,
        is_redefined,
        can_sync,
        target,
    } = situation;
    let keeps_rows = action < ChangeAction::AlterAndSync;
    let can_alter = keeps_rows || (can_sync && action < ChangeAction::Rebuild);
    let decision = match (policy, target) {
        (None, _) if !is_redefined && keeps_rows => Decision::RecordKeys,
        (None, _) if !is_redefined && can_alter && urgency >= Urgency::Reported => {
            Decision::RecordKeys
        }
        (None, TargetState::Migrated) if urgency == Urgency::Blocking => Decision::Adopt,
        (None, _) => Decision::Stop,
        (Some(Policy::Rebuild | Policy::Alter), _) if can_alter => Decision::Alter,
        (Some(Policy::Rebuild), _) => Decision::Rebuild,
        // Without a sync, the table is unverified until its rows are compared.
        (_, TargetState::Migrated) => Decision::Adopt,
        (Some(Policy::AlterMatching), TargetState::AsBefore | TargetState::SufficientAsBefore)
            if can_alter =>
        {
            Decision::Alter
        }
        (_, TargetState::Sufficient | TargetState::SufficientAsBefore)
            if keeps_rows || can_sync =>
        {
            Decision::Adopt
        }
        (_, TargetState::Sufficient | TargetState::SufficientAsBefore) => Decision::Stop,
        _ => Decision::Wait,
    };
    let halts = matches!(decision, Decision::Wait | Decision::Stop);
    if (halts && urgency < Urgency::Blocking) || (!keeps_rows && urgency == Urgency::DuringCutover)
    {
        return Decision::Postpone;
    }
    decision
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_jobs_own_tables_are_rebuilt() {
        use ChangeAction::{Alter, AlterAndSync, Rebuild};
        use DefinitionPolicy::{AlterMatching, Keep, Rebuild as Own};
        use TargetState::{AsBefore, Different, Migrated, Sufficient, SufficientAsBefore};
        for (policy, action, can_sync, target, expected) in [
            (Some(Own), AlterAndSync, true, AsBefore, Decision::Alter),
            (Some(Own), AlterAndSync, false, AsBefore, Decision::Rebuild),
            (Some(AlterMatching), Alter, true, AsBefore, Decision::Alter),
            (Some(AlterMatching), Alter, true, Different, Decision::Wait),
            (Some(AlterMatching), Rebuild, true, AsBefore, Decision::Wait),
            (
                Some(AlterMatching),
                Alter,
                true,
                SufficientAsBefore,
                Decision::Alter,
            ),
            (Some(Keep), Alter, true, SufficientAsBefore, Decision::Adopt),
            (Some(Keep), Alter, true, AsBefore, Decision::Wait),
            (Some(Keep), AlterAndSync, false, Sufficient, Decision::Stop),
            (None, Alter, true, Sufficient, Decision::Stop),
            (None, Alter, true, Migrated, Decision::Adopt),
        ] {
            let (urgency, is_redefined) = (Urgency::Blocking, true);
            let situation = Situation {
                policy,
                urgency,
                action,
                is_redefined,
                can_sync,
                target,
            };
            assert_eq!(decide(situation), expected, "{situation:?}");
        }
    }
}
