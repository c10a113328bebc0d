//! The state that each subsystem keeps in a job. That of single tables is in `table/state.rs`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::change_address::ChangedHosts;
use super::early_work::EarlyWork;
use super::outage::Outage;
use super::rewrite_plan::RewritePlan;
use crate::record::record_fields;
use crate::state::cdc::recovery_state::{Resync, ResyncStep, SourceFailover, SyncQueue};
use crate::state::copy::snapshot_state::SnapshotState;
use crate::state::table::alterations::Alterations;
use crate::state::table::reloads::Reloads;
use common::base::id::{Millis, TableNo, WorkerId};
use common::cdc::{Checkpoint, StartPosition};
use common::protocol::table_sync::SyncMode;
use common::row::digest::Digest;
use common::schema::inventory::Item;
use common::schema::server_identity::JobServers;
use common::schema::{KeySample, WriteCounters};
use common::spec::job::NotifyEvent;
use common::throttle::ThrottleRecord;
use common::verify::SchemaDifference;

/// The state of the bulk copy, besides its partitions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyState {
    /// The source's write counters before the copy.
    pub write_counters: Option<WriteCounters>,
    pub consistency: CopyConsistency,
    #[serde(skip_serializing_if = "SnapshotState::is_unused")]
    pub(crate) snapshot: SnapshotState,
    #[serde(skip_serializing_if = "EarlyWork::is_unused")]
    pub(crate) early: EarlyWork,
}

record_fields!(CopyState {
    whole: write_counters, consistency;
    nested: snapshot, early;
});

/// The evidence that the copy is consistent despite possible writes to the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyConsistency {
    /// Not checked yet.
    #[default]
    Open,
    /// The source's write counters did not change during the copy.
    Unmoved,
    /// The write counters changed or are unavailable, but a second read of every table produced the
    /// same digest.
    Reread,
    /// Consistency is unknown, which the user allowed with `--allow-changing-source`.
    Waived,
    /// Concurrent writes were replayed from the change log, up to the checkpoint in
    /// [`Replication::checkpoint`].
    Replayed,
    /// The copy is of one consistent snapshot, after which the source may have been written to.
    Snapshot,
}

/// The state of change data capture.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replication {
    /// The CDC start position, once the source retains its change log for the job.
    pub start: Option<StartPosition>,
    /// The checkpoint that a CDC task reported last, for display and verification. A new
    /// task resumes from the checkpoint on the target instead.
    pub checkpoint: Option<Checkpoint>,
    #[serde(skip_serializing_if = "SourceFailover::is_unused")]
    pub(crate) failover: SourceFailover,
    /// Whether the user has requested completion of a live job.
    pub is_completing: bool,
    /// Whether replication is on hold until a cutover starts or resumes it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_on_hold: bool,
    /// Whether the CDC task must write a checkpoint as soon as it is idle.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) checkpoints_when_idle: bool,
    #[serde(skip_serializing_if = "Alterations::is_unused")]
    pub(crate) alterations: Box<Alterations>,
    #[serde(skip_serializing_if = "Reloads::is_unused")]
    pub reloads: Reloads,
}

record_fields!(Replication {
    whole: start, checkpoint, failover, is_completing, is_on_hold, checkpoints_when_idle,
        alterations, reloads;
    nested: ;
});

/// The state of the job's table syncs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Syncs {
    /// The running or the most recent table sync.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) latest: Option<Box<Resync>>,
    #[serde(skip_serializing_if = "SyncQueue::is_unused")]
    pub(crate) queue: Box<SyncQueue>,
    #[serde(skip_serializing_if = "RewritePlan::is_unused")]
    pub(crate) rewrite: RewritePlan,
}

record_fields!(Syncs {
    whole: ;
    nested: latest, queue, rewrite;
});

impl Syncs {
    pub(crate) fn running(&self) -> Option<&Resync> {
        let latest = self.latest.as_deref();
        latest.filter(|sync| sync.step != ResyncStep::Finished)
    }

    pub fn is_running(&self) -> bool {
        self.running().is_some()
    }

    /// Returns the mode of the running sync.
    pub(crate) fn mode(&self) -> Option<SyncMode> {
        self.running().map(|sync| sync.mode)
    }
}

/// The state of the comparisons of rows and schemas.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    /// The tables that workers have split for comparison, by the number of their first range.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) splits: BTreeMap<u32, (TableNo, KeySample)>,
    #[serde(skip_serializing_if = "NullDigests::is_empty")]
    pub(crate) nulls: NullDigests,
    /// The tables whose final comparison left out rows that the source had changed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unconfirmed: BTreeSet<TableNo>,
    /// The worker that replayed changes last, and whether the comparisons must run there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replay_worker: Option<(WorkerId, bool)>,
    /// Schema changes made on the source since planning that the target lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schema_changes: Vec<SchemaDifference>,
    /// Tables that have not changed since before the copy, according to the source's write
    /// counters.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unwritten: BTreeSet<TableNo>,
    /// For the stream of a recently verified member of a group, its share of the tables that the
    /// write stop verifies again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) table_share: Option<usize>,
}

record_fields!(Verification {
    whole: unconfirmed, replay_worker, schema_changes, unwritten, table_share;
    nested: splits, nulls;
});

/// The digests of each table's NULL counts, as the source counted them and as they were read back.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NullDigests {
    pub source: BTreeMap<TableNo, Digest>,
    pub target: BTreeMap<TableNo, Digest>,
}

record_fields!(NullDigests {
    whole: ;
    nested: source, target;
});

impl NullDigests {
    fn is_empty(&self) -> bool {
        self.source.is_empty() && self.target.is_empty()
    }
}

/// What the job knows about its database servers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Servers {
    /// The server instances that the job inspected, which every connection must reach.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected: Option<JobServers>,
    #[serde(skip_serializing_if = "ChangedHosts::is_unused")]
    pub changed_hosts: ChangedHosts,
    /// The last failure to reach a server. `Job::current_outage` tells whether it still lasts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<Box<Outage>>,
}

record_fields!(Servers {
    whole: expected, changed_hosts, outage;
    nested: ;
});

/// What tasks have found after planning, for the job's report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportNotes {
    /// Notes from creating foreign keys and dropping tables, by table.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tables: BTreeMap<TableNo, Vec<String>>,
    /// Foreign keys that only the target had, and that a reload dropped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) dropped_foreign_keys: Vec<String>,
    /// The omissions that were found after planning, by the task that found them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) late_items: BTreeMap<String, Vec<Item>>,
}

record_fields!(ReportNotes {
    whole: dropped_foreign_keys;
    nested: tables, late_items;
});

/// What the leader has last recorded or announced about the job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Monitoring {
    /// The most recently recorded reasons for throttling the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub throttled: Option<ThrottleRecord>,
    /// The conditions that the webhook has received, each with the time at which it was observed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub notified: BTreeMap<NotifyEvent, Millis>,
}

record_fields!(Monitoring {
    whole: throttled, notified;
    nested: ;
});

/// The state of a job that was restored from a cluster snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Restore {
    /// Set from the restore of a cluster snapshot until the job is known to match its databases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stage: Option<RestoreStage>,
    /// The numbers that the job's reloads and reverse replication may have had in the lost cluster.
    /// None of those jobs continues. The list is cleared once their remains are removed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abandoned_children: Vec<std::ops::Range<u64>>,
}

record_fields!(Restore {
    whole: stage, abandoned_children;
    nested: ;
});

/// The progress of a restored job's reconciliation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RestoreStage {
    /// The records have not been read. `obstacle` is a reason, known in advance, why the job cannot continue.
    Unchecked { obstacle: Option<String> },
    /// The job cannot continue.
    Outdated,
}
