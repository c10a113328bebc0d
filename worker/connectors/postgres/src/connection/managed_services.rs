//! Adapts remedies to managed services (Amazon RDS, Cloud SQL and Azure). These have no superuser,
//! so parameters are changed in the service's configuration instead of with ALTER SYSTEM.

use super::session::PgSession;

/// For each managed service, the role that identifies it and the parameter that enables logical
/// decoding.
const SERVICES: [(&str, &str); 3] = [
    (RDS_ROLE, "rds.logical_replication = 1"),
    ("cloudsqlsuperuser", "cloudsql.logical_decoding = on"),
    ("azure_pg_admin", "wal_level = logical"),
];
const RDS_ROLE: &str = "rds_superuser";

/// Returns the role that identifies the server's managed service, or `None` if none is detected.
pub(crate) async fn detect_service_role(session: &mut PgSession) -> Option<String> {
    let roles = SERVICES.map(|(role, _)| format!("'{role}'")).join(", ");
    let sql = format!("SELECT rolname::text FROM pg_catalog.pg_roles WHERE rolname IN ({roles})");
    session.scalar(&sql).await.ok().flatten()
}

/// Rewrites remedies that require a superuser into their equivalents on the managed service.
pub(crate) fn adapt_remedies(fixes: &mut [String], role: &str) {
    for fix in fixes {
        *fix = adapt_remedy(fix, role);
    }
}

fn adapt_remedy(fix: &str, role: &str) -> String {
    let logical = SERVICES.iter().find(|(service, _)| *service == role);
    let prefix = "-- set in the managed service's server parameters:";
    if let (true, Some((_, logical))) = (fix.starts_with("ALTER SYSTEM SET wal_level"), logical) {
        return format!("{prefix} {logical}, then restart the server");
    }
    if let Some(setting) = fix.strip_prefix("ALTER SYSTEM SET ") {
        return format!("{prefix} {}", setting.replace("; --", ","));
    }
    // RDS uses the `rds_replication` role instead of the REPLICATION attribute.
    let attribute = fix
        .strip_prefix("ALTER ROLE ")
        .and_then(|fix| fix.strip_suffix(" REPLICATION"));
    match attribute.filter(|_| role == RDS_ROLE) {
        Some(user) => format!("GRANT rds_replication TO {user}"),
        None => fix.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::{RDS_ROLE, adapt_remedy};

    #[test]
    fn superuser_remedies_are_adapted_to_managed_services() {
        for (fix, role, expected) in [
            (
                "ALTER SYSTEM SET wal_level = logical; -- then restart the server",
                RDS_ROLE,
                "-- set in the managed service's server parameters: rds.logical_replication = \
                 1, then restart the server",
            ),
            (
                "ALTER SYSTEM SET max_wal_senders = 15; -- then restart the server",
                "azure_pg_admin",
                "-- set in the managed service's server parameters: max_wal_senders = 15, \
                 then restart the server",
            ),
            (
                "ALTER ROLE me REPLICATION",
                RDS_ROLE,
                "GRANT rds_replication TO me",
            ),
            (
                "ALTER ROLE me REPLICATION",
                "cloudsqlsuperuser",
                "ALTER ROLE me REPLICATION",
            ),
        ] {
            assert_eq!(adapt_remedy(fix, role), expected);
        }
    }
}
