//! The core of Sterna: the data model, planning, the replicated state machine and all scheduling
//! decisions.
//!
//! This crate is pure and deterministic. It uses no async runtime, database driver, clock,
//! randomness or unordered map; time, ids and seeds are arguments. The coordinator and workers
//! observe, this crate decides, the Raft log records the decision, and the workers act on it.
//!
//! | Module | Contents |
//! |---|---|
//! | base | ids, error codes, limits, retries, fault injection |
//! | row | row batches, canonical values, digests, key ranges |
//! | schema | tables, columns, types and other schema objects |
//! | sql | SQL lexer, translation of conditions |
//! | engine | capabilities and type rules of each database engine |
//! | spec | job specifications and job files |
//! | plan | type mapping, naming, partitioning |
//! | transform | rules, expressions and value checks applied to rows |
//! | cdc | change log positions, row changes, checkpoints |
//! | verify | comparison of rows and schemas |
//! | cutover | cutover and failback |
//! | throttle | rate limits and load control |
//! | archive | backup format and retention |
//! | protocol | leases, tasks, messages between leader and workers |
//! | state | the replicated state and its commands |
//! | control | the leader's scheduling and commit decisions |
//! | status | status reports for users and scripts |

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
