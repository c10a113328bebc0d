//! Source failover: a job continues on a promoted replica if that server provably has the history
//! that the job has read, and stops otherwise.

mod mysql;
mod postgres;
mod postgres_continuity;
