//! Detects Amazon RDS and Aurora and words remedies for them. No account has `SUPER` there, so
//! settings are changed in a parameter group and sessions are killed with a stored procedure.

use std::fmt::Display;

use super::session::MysqlSession;

/// The prefix of `basedir` on Amazon RDS and Aurora.
const RDS_BASEDIR: &str = "/rdsdbbin/";

/// Who administers a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hosting {
    SelfManaged,
    AmazonRds,
}

impl Hosting {
    pub(crate) async fn detect(session: &mut MysqlSession) -> Hosting {
        match session.query_value("SELECT @@basedir").await {
            Ok(Some(basedir)) if basedir.starts_with(RDS_BASEDIR) => Hosting::AmazonRds,
            _ => Hosting::SelfManaged,
        }
    }

    /// Returns the remedy that changes a global variable.
    pub(crate) fn set_global(self, variable: &str, value: impl Display) -> String {
        match self {
            Hosting::SelfManaged => format!("SET GLOBAL {variable} = {value}"),
            Hosting::AmazonRds => {
                format!("-- set in the RDS parameter group: {variable} = {value}")
            }
        }
    }

    /// Returns the remedy that ends a session with an open transaction.
    pub(crate) fn kill(self, session_id: impl Display) -> String {
        let statement = match self {
            Hosting::SelfManaged => format!("KILL {session_id}"),
            Hosting::AmazonRds => format!("CALL mysql.rds_kill({session_id})"),
        };
        format!("{statement} -- only if its transaction may be rolled back")
    }
}

#[cfg(test)]
mod tests {
    use super::Hosting;

    #[test]
    fn remedies_for_rds_need_no_super() {
        assert_eq!(
            Hosting::AmazonRds.set_global("binlog_format", "'ROW'"),
            "-- set in the RDS parameter group: binlog_format = 'ROW'"
        );
        assert!(
            Hosting::AmazonRds
                .kill(7)
                .starts_with("CALL mysql.rds_kill(7) --")
        );
    }
}
