//! Detects managed services (Amazon RDS, Cloud SQL and Azure) and words remedies for them. These have
//! no superuser, so parameters are changed in the service's configuration instead of with ALTER SYSTEM.

use std::fmt::Display;

use super::session::PgSession;

/// Who administers a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hosting {
    SelfManaged,
    AmazonRds,
    CloudSql,
    Azure,
}

/// The role that identifies each managed service.
const SERVICE_ROLES: [(&str, Hosting); 3] = [
    ("rds_superuser", Hosting::AmazonRds),
    ("cloudsqlsuperuser", Hosting::CloudSql),
    ("azure_pg_admin", Hosting::Azure),
];

/// What puts a changed parameter into effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activation {
    Reload,
    Restart,
    ReloadStandby,
}

impl Hosting {
    pub(crate) async fn detect(session: &mut PgSession) -> Hosting {
        let roles = SERVICE_ROLES
            .map(|(role, _)| format!("'{role}'"))
            .join(", ");
        let sql =
            format!("SELECT rolname::text FROM pg_catalog.pg_roles WHERE rolname IN ({roles})");
        let found = session.scalar(&sql).await.ok().flatten();
        let mut services = SERVICE_ROLES.into_iter();
        let service = services.find(|(role, _)| found.as_deref() == Some(*role));
        service.map_or(Hosting::SelfManaged, |(_, hosting)| hosting)
    }

    /// Returns the remedy that changes a server parameter.
    pub(crate) fn set_parameter(self, name: &str, value: impl Display, then: Activation) -> String {
        let reload = match then {
            Activation::ReloadStandby => " SELECT pg_reload_conf();",
            Activation::Reload | Activation::Restart => "",
        };
        let then = match then {
            Activation::Reload => "then reload the server",
            Activation::Restart => "then restart the server",
            Activation::ReloadStandby => "on the standby",
        };
        match self {
            Hosting::SelfManaged => format!("ALTER SYSTEM SET {name} = {value};{reload} -- {then}"),
            _ => format!(
                "-- set in the managed service's server parameters: {name} = {value}, {then}"
            ),
        }
    }

    /// Returns the remedies that change a server parameter and put it into effect without a restart.
    pub(crate) fn set_and_reload(self, name: &str, value: impl Display) -> Vec<String> {
        match self {
            Hosting::SelfManaged => vec![
                format!("ALTER SYSTEM SET {name} = {value}"),
                "SELECT pg_reload_conf()".to_owned(),
            ],
            _ => vec![self.set_parameter(name, value, Activation::Reload)],
        }
    }

    /// Returns the remedy that enables logical decoding.
    pub(crate) fn enable_logical_decoding(self) -> String {
        let (name, value) = match self {
            Hosting::AmazonRds => ("rds.logical_replication", "1"),
            Hosting::CloudSql => ("cloudsql.logical_decoding", "on"),
            Hosting::SelfManaged | Hosting::Azure => ("wal_level", "logical"),
        };
        self.set_parameter(name, value, Activation::Restart)
    }

    /// Returns the remedy that lets the quoted `role` open replication connections.
    pub(crate) fn allow_replication(self, role: impl Display) -> String {
        match self {
            Hosting::AmazonRds => format!("GRANT rds_replication TO {role}"),
            _ => format!("ALTER ROLE {role} REPLICATION"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Activation, Hosting};

    #[test]
    fn remedies_for_managed_services_need_no_superuser() {
        for (fix, expected) in [
            (
                Hosting::AmazonRds.enable_logical_decoding(),
                "-- set in the managed service's server parameters: rds.logical_replication = \
                 1, then restart the server",
            ),
            (
                Hosting::Azure.set_parameter("max_wal_senders", 15, Activation::Restart),
                "-- set in the managed service's server parameters: max_wal_senders = 15, \
                 then restart the server",
            ),
            (
                Hosting::AmazonRds.allow_replication("me"),
                "GRANT rds_replication TO me",
            ),
            (
                Hosting::CloudSql.allow_replication("me"),
                "ALTER ROLE me REPLICATION",
            ),
        ] {
            assert_eq!(fix, expected);
        }
    }
}
