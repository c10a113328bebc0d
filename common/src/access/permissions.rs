//! The table that decides every gRPC and HTTP call. A path that is not listed is never served.

use super::Role;

/// Each request path with the role that it requires, or `None` if it needs no credentials.
pub const PERMISSIONS: &[(&str, Option<Role>)] = &[
    ("/healthz", None),
    ("/readyz", None),
    ("/sterna.v1.Raft/Append", Some(Role::Coordinator)),
    ("/sterna.v1.Raft/Vote", Some(Role::Coordinator)),
    ("/sterna.v1.Raft/InstallSnapshot", Some(Role::Coordinator)),
    ("/sterna.v1.Raft/Identify", Some(Role::Coordinator)),
    ("/sterna.v1.Raft/TakeLead", Some(Role::Coordinator)),
    ("/sterna.v1.Worker/Attend", Some(Role::Worker)),
    ("/sterna.v1.Worker/FetchJob", Some(Role::Worker)),
    ("/sterna.v1.Transfer/UploadCatalogPage", Some(Role::Worker)),
    ("/sterna.v1.Transfer/FetchJobHeader", Some(Role::Worker)),
    ("/sterna.v1.Transfer/FetchPlan", Some(Role::Worker)),
    ("/sterna.v1.Operator/FetchCredentials", Some(Role::Worker)),
    ("/", Some(Role::Read)),
    ("/metrics", Some(Role::Read)),
    ("/sterna.v1.Admin/GetJob", Some(Role::Read)),
    ("/sterna.v1.Admin/GetSpec", Some(Role::Read)),
    ("/sterna.v1.Admin/ListJobs", Some(Role::Read)),
    ("/sterna.v1.Admin/Events", Some(Role::Read)),
    ("/sterna.v1.Admin/ListWorkers", Some(Role::Read)),
    ("/sterna.v1.Admin/ListTransactions", Some(Role::Read)),
    ("/sterna.v1.Admin/ListPeers", Some(Role::Read)),
    ("/sterna.v1.Transfer/GetJobStatus", Some(Role::Read)),
    ("/sterna.v1.Admin/SubmitJob", Some(Role::Operate)),
    ("/sterna.v1.Admin/AmendJob", Some(Role::Operate)),
    ("/sterna.v1.Admin/SetIntent", Some(Role::Operate)),
    ("/sterna.v1.Admin/ReloadTables", Some(Role::Operate)),
    ("/sterna.v1.Admin/CutOver", Some(Role::Operate)),
    ("/sterna.v1.Admin/DrainWorker", Some(Role::Operate)),
    ("/sterna.v1.Admin/AddPeer", Some(Role::Admin)),
    ("/sterna.v1.Admin/RemovePeer", Some(Role::Admin)),
    ("/sterna.v1.Admin/TransferLeader", Some(Role::Admin)),
    ("/sterna.v1.Operator/CreateToken", Some(Role::Admin)),
    ("/sterna.v1.Operator/ListTokens", Some(Role::Admin)),
    ("/sterna.v1.Operator/RevokeToken", Some(Role::Admin)),
    ("/sterna.v1.Operator/RevokeCertificate", Some(Role::Admin)),
    ("/sterna.v1.Operator/ListAuditRecords", Some(Role::Admin)),
    ("/sterna.v1.Operator/SaveSnapshot", Some(Role::Admin)),
    ("/sterna.v1.Operator/RestoreSnapshot", Some(Role::Admin)),
    ("/sterna.v1.Operator/DeleteJob", Some(Role::Admin)),
];

/// Returns the entry of [`PERMISSIONS`] for a request path.
pub fn required_role(path: &str) -> Option<Option<Role>> {
    let entry = PERMISSIONS.iter().find(|(listed, _)| *listed == path);
    entry.map(|(_, role)| *role)
}
