//! The table that decides every gRPC and HTTP call. A path that is not listed is never served.

use super::Role;

/// Each request path or HTTP route with the role that it requires, or `None` if it needs no credentials.
const PERMISSIONS: &[(&str, Option<Role>)] = &[
    ("/healthz", None),
    ("/readyz", None),
    // The dashboard's pages and assets contain no data.
    ("/", None),
    ("/assets/{file}", None),
    ("/jobs/{job}", None),
    ("/jobs/{job}/plan", None),
    ("/jobs/{job}/cutover", None),
    ("/cluster", None),
    ("/events", None),
    ("/sterna.cluster.v1.Raft/Append", Some(Role::Coordinator)),
    ("/sterna.cluster.v1.Raft/Vote", Some(Role::Coordinator)),
    (
        "/sterna.cluster.v1.Raft/InstallSnapshot",
        Some(Role::Coordinator),
    ),
    ("/sterna.cluster.v1.Raft/Identify", Some(Role::Coordinator)),
    ("/sterna.cluster.v1.Raft/TakeLead", Some(Role::Coordinator)),
    (
        "/sterna.cluster.v1.Worker/ExchangeReports",
        Some(Role::Worker),
    ),
    ("/sterna.cluster.v1.Worker/FetchJob", Some(Role::Worker)),
    (
        "/sterna.cluster.v1.Worker/UploadCatalogPage",
        Some(Role::Worker),
    ),
    (
        "/sterna.cluster.v1.Worker/ReportCheckpoint",
        Some(Role::Worker),
    ),
    ("/sterna.cluster.v1.Worker/FetchPlan", Some(Role::Worker)),
    (
        "/sterna.cluster.v1.Admin/FetchCredentials",
        Some(Role::Worker),
    ),
    ("/metrics", Some(Role::Read)),
    ("/api/v1/jobs", Some(Role::Read)),
    ("/api/v1/jobs/{job}", Some(Role::Read)),
    ("/api/v1/jobs/{job}/tables", Some(Role::Read)),
    ("/api/v1/jobs/{job}/columns", Some(Role::Read)),
    ("/api/v1/jobs/{job}/inventory", Some(Role::Read)),
    ("/api/v1/jobs/{job}/partitions", Some(Role::Read)),
    ("/api/v1/jobs/{job}/history", Some(Role::Read)),
    ("/api/v1/jobs/{job}/cutover", Some(Role::Read)),
    ("/api/v1/cluster", Some(Role::Read)),
    ("/api/v1/events", Some(Role::Read)),
    ("/sterna.cluster.v1.Admin/ReadDashboard", Some(Role::Read)),
    ("/sterna.cluster.v1.Admin/GetJob", Some(Role::Read)),
    ("/sterna.cluster.v1.Admin/GetSpec", Some(Role::Read)),
    ("/sterna.cluster.v1.Admin/ListJobs", Some(Role::Read)),
    ("/sterna.cluster.v1.Admin/Events", Some(Role::Read)),
    ("/sterna.cluster.v1.Admin/ListWorkers", Some(Role::Read)),
    (
        "/sterna.cluster.v1.Admin/ListTransactions",
        Some(Role::Read),
    ),
    ("/sterna.cluster.v1.Admin/ListPeers", Some(Role::Read)),
    (
        "/sterna.cluster.v1.Admin/GetResyncPreview",
        Some(Role::Read),
    ),
    ("/sterna.cluster.v1.Admin/GetRepairOwners", Some(Role::Read)),
    ("/api/v1/jobs/{job}/actions", Some(Role::Operate)),
    ("/api/v1/workers/{worker}/actions", Some(Role::Operate)),
    // The bodies of routines may contain secrets.
    ("/sterna.cluster.v1.Admin/GetOmissions", Some(Role::Operate)),
    ("/sterna.cluster.v1.Admin/SubmitJob", Some(Role::Operate)),
    ("/sterna.cluster.v1.Admin/AmendJob", Some(Role::Operate)),
    ("/sterna.cluster.v1.Admin/SetIntent", Some(Role::Operate)),
    ("/sterna.cluster.v1.Admin/ReloadTables", Some(Role::Operate)),
    ("/sterna.cluster.v1.Admin/ResyncJob", Some(Role::Operate)),
    ("/sterna.cluster.v1.Admin/SubmitGroup", Some(Role::Operate)),
    ("/sterna.cluster.v1.Admin/SyncTables", Some(Role::Operate)),
    ("/sterna.cluster.v1.Admin/CutOver", Some(Role::Operate)),
    ("/sterna.cluster.v1.Admin/DrainWorker", Some(Role::Operate)),
    ("/sterna.cluster.v1.Admin/AddPeer", Some(Role::Admin)),
    ("/sterna.cluster.v1.Admin/RemovePeer", Some(Role::Admin)),
    ("/sterna.cluster.v1.Admin/TransferLeader", Some(Role::Admin)),
    ("/sterna.cluster.v1.Admin/CreateToken", Some(Role::Admin)),
    ("/sterna.cluster.v1.Admin/ListTokens", Some(Role::Admin)),
    ("/sterna.cluster.v1.Admin/RevokeToken", Some(Role::Admin)),
    (
        "/sterna.cluster.v1.Admin/RevokeCertificate",
        Some(Role::Admin),
    ),
    ("/sterna.cluster.v1.Admin/RevokeUser", Some(Role::Admin)),
    (
        "/sterna.cluster.v1.Admin/ListAuditRecords",
        Some(Role::Admin),
    ),
    ("/sterna.cluster.v1.Admin/SaveSnapshot", Some(Role::Admin)),
    (
        "/sterna.cluster.v1.Admin/RestoreSnapshot",
        Some(Role::Admin),
    ),
    ("/sterna.cluster.v1.Admin/DeleteJob", Some(Role::Admin)),
];

/// Returns the entry of [`PERMISSIONS`] for a request path.
pub fn required_role(path: &str) -> Option<Option<Role>> {
    let entry = PERMISSIONS.iter().find(|(listed, _)| *listed == path);
    entry.map(|(_, role)| *role)
}
