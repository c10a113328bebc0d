//! What a job needs on a worker's host, and a worker's answer if it cannot provide that.

use serde::{Deserialize, Serialize};

use crate::cutover::{HookKind, HookRun};
use crate::spec::job::{Endpoint, JobSpec, SecretRef};
use crate::spec::transform_rules::Mask;
use crate::throttle::Replica;

/// The databases, secrets, programs and HTTP addresses that a job uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobResources {
    pub source: Endpoint,
    pub target: Endpoint,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub salts: Vec<SecretRef>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<Endpoint>,
    /// The cutover hooks and throttle checks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<HookRun>,
    /// Whether the job has no plan yet and does not continue another job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_new: bool,
    /// Whether a cutover has passed its checks, and may block writes at any moment.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocks_writes: bool,
}

impl JobResources {
    /// Returns the resources of a job that has no plan yet.
    pub fn from_spec(spec: &JobSpec) -> JobResources {
        let mut salts = Vec::new();
        for column in spec.rules.iter().flat_map(|rule| &rule.columns) {
            if let Some(Mask::Hash { salt }) = &column.mask
                && !salts.contains(salt)
            {
                salts.push(salt.clone());
            }
        }
        let throttle = &spec.throttle;
        let replicas = throttle
            .replicas
            .iter()
            .filter_map(|replica| match replica {
                Replica::At(endpoint) => Some(endpoint.clone()),
                Replica::Listed { .. } => None,
            });
        let actions = [
            HookKind::Hold,
            HookKind::Close,
            HookKind::Switch,
            HookKind::Release,
        ]
        .into_iter()
        .filter_map(|kind| Some(spec.cutover.hook(kind)?.run.clone()))
        .chain(
            throttle
                .command
                .as_deref()
                .map(shell_command)
                .map(HookRun::Exec),
        )
        .chain(throttle.http.clone().map(HookRun::Http));
        JobResources {
            source: spec.source.clone(),
            target: spec.target.clone(),
            salts,
            replicas: replicas.collect(),
            actions: actions.collect(),
            is_new: !spec.has_parent(),
            blocks_writes: false,
        }
    }
}

/// Returns the program that runs a job's `throttle.command`.
pub fn shell_command(command: &str) -> Vec<String> {
    ["sh", "-c", command].map(str::to_owned).to_vec()
}

/// What keeps a worker from running a job, least severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// The worker cannot start the program of a hook or throttle check.
    MissingProgram,
    /// The policy does not allow a hook, throttle check or replica.
    DeniedAction,
    /// The host lacks a secret or a database file.
    MissingData,
    /// The policy does not allow the source, the target or a secret.
    DeniedData,
}

/// A worker's most severe obstacle to a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub obstacle: Obstacle,
    pub reason: String,
}

impl Refusal {
    pub fn new(obstacle: Obstacle, reason: String) -> Refusal {
        Refusal { obstacle, reason }
    }
}
