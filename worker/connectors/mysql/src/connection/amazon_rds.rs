//! Detects Amazon RDS and Aurora and adapts remedies to them. No account has `SUPER` there, so
//! settings are changed in a parameter group and sessions are killed with a stored procedure.

use super::session::MysqlSession;

/// The prefix of `basedir` on Amazon RDS and Aurora.
const RDS_BASEDIR: &str = "/rdsdbbin/";

pub(crate) async fn is_rds(session: &mut MysqlSession) -> bool {
    let basedir = session.query_value("SELECT @@basedir").await;
    basedir.is_ok_and(|basedir| basedir.is_some_and(|basedir| basedir.starts_with(RDS_BASEDIR)))
}

/// Rewrites `SET GLOBAL` and `KILL` remedies into their Amazon RDS equivalents.
pub(crate) fn adapt_remedies(fixes: &mut [String]) {
    for fix in fixes {
        if let Some(setting) = fix.strip_prefix("SET GLOBAL ") {
            *fix = format!("-- set in the RDS parameter group: {setting}");
        } else if let Some(rest) = fix.strip_prefix("KILL ") {
            let (session, comment) = rest.split_at(rest.find(" --").unwrap_or(rest.len()));
            *fix = format!("CALL mysql.rds_kill({session}){comment}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::adapt_remedies;

    #[test]
    fn rewrites_remedies_that_need_super() {
        let mut fixes = [
            "SET GLOBAL binlog_format = 'ROW'",
            "KILL 7",
            "KILL 8 -- comment",
            "XA COMMIT 'a'",
        ]
        .map(str::to_owned);
        adapt_remedies(&mut fixes);
        let expected = [
            "-- set in the RDS parameter group: binlog_format = 'ROW'",
            "CALL mysql.rds_kill(7)",
            "CALL mysql.rds_kill(8) -- comment",
            "XA COMMIT 'a'",
        ];
        assert_eq!(fixes, expected);
    }
}
