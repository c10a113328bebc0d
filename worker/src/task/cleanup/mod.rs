//! Tasks that run when a job ends: resolving its transactions on the target and removing its CDC
//! resources from the source.

pub(super) mod release_cdc_resources;
pub(super) mod resolve_transactions;
