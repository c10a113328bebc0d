//! The core of Sterna: everything that decides, nothing that waits.
//!
//! Pure and deterministic: no runtime, no driver, no clock, no randomness, no unordered maps. Time,
//! ids and seeds are arguments. `observe (shell) -> decide (here) -> record (log) -> act (shell)`.
//!
//! | word | module |
//! |---|---|
//! | job, endpoint | [`job`], [`endpoint`], [`job_file`] |
//! | catalog, columns, types | [`schema`], [`mapping`] |
//! | what an engine is | [`engine`] |
//! | what may change on the way | [`fidelity`], [`rules`], [`expression`], [`transform`] |
//! | CHECKs and the like in another dialect | [`condition`] |
//! | bucket, partition, plan | [`plan`], [`partition`], [`bounds`] |
//! | lease, epoch, transaction T | [`epoch`] |
//! | replicated state, commands | [`state`] |
//! | who works on what | [`schedule`], [`two_phase`], [`turn`], [`directive`] |
//! | changes, positions in a log | [`change`], [`revision`] |
//! | backups and what they are made of | [`archive`] |
//! | limits that spare the databases | [`throttle`] |
//! | who has the authority, and how it moves | [`cutover`] |
//! | what is checked before, compared after | [`check`], [`verify`] |
//! | rows, canonical cells, digest | [`value`], [`cell`], [`canonical`], [`json`], [`digest`] |
//! | bounds, waits, failures | [`limits`], [`retry`], [`detect`], [`code`], [`fault`] |

pub mod archive;
pub mod bounds;
pub mod canonical;
pub mod cell;
pub mod change;
pub mod check;
pub mod code;
pub mod condition;
pub mod cut;
pub mod cutover;
pub mod detached;
pub mod detect;
pub mod digest;
pub mod directive;
pub mod endpoint;
pub mod engine;
pub mod epoch;
pub mod expression;
pub mod family;
pub mod fault;
pub mod fidelity;
pub mod id;
pub mod instance;
pub mod job;
pub mod job_file;
pub mod json;
mod legacy;
pub mod limits;
pub mod mapping;
pub mod naming;
pub mod nearest;
pub mod note;
pub mod partition;
pub mod pattern;
pub mod plan;
pub mod remedy;
pub mod retry;
pub mod revision;
pub mod rules;
pub mod schedule;
pub mod schema;
pub mod shape;
pub mod shell;
pub mod size;
pub mod snapshot;
pub mod sql;
pub mod state;
pub mod status;
pub mod task;
pub mod throttle;
pub mod transform;
pub mod turn;
pub mod two_phase;
pub mod value;
pub mod verify;
pub mod view;
