//! The data model of Sterna, and the planning that coordinators and workers share.
//!
//! This crate is pure and deterministic. It uses no async runtime, database driver, clock,
//! randomness or unordered map; time, ids and seeds are arguments.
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
//! | access | roles, permissions, tokens, audit records |
//! | protocol | leases, tasks, messages between leader and workers |

#![warn(unreachable_pub)]

pub mod access;
pub mod archive;
pub mod assessment;
pub mod base;
pub mod cdc;
pub mod cutover;
pub mod engine;
pub mod plan;
pub mod protocol;
pub mod row;
pub mod schema;
pub mod spec;
pub mod sql;
pub mod stored;
pub mod throttle;
pub mod transform;
pub mod verify;
