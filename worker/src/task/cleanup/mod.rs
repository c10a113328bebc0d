//! Tasks that run when a job ends or was restored: resolving its transactions on the target, removing
//! its CDC resources from the source, and reading what the databases record about it.

pub(super) mod abandoned_jobs;
pub(super) mod reconcile;
pub(super) mod release_cdc_resources;
pub(super) mod resolve_transactions;
