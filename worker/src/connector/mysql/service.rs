//! Detects Amazon RDS and Aurora and adapts remedies to them. No account has `SUPER` there, so
//! settings are changed in a parameter group and sessions are killed with a stored procedure.

use super::session::Session;

/// The prefix of `basedir` on Amazon RDS and Aurora.
const HOME: &str = "/rdsdbbin/";

pub async fn is_one(session: &mut Session) -> bool {
    let home = session.cell("SELECT @@basedir").await;
    home.is_ok_and(|home| home.is_some_and(|home| home.starts_with(HOME)))
}

/// Rewrites `SET GLOBAL` and `KILL` remedies into their Amazon RDS equivalents.
pub fn reword(fixes: &mut [String]) {
    for fix in fixes {
        if let Some(setting) = fix.strip_prefix("SET GLOBAL ") {
            *fix = format!("-- set in the RDS parameter group: {setting}");
        } else if let Some(session) = fix.strip_prefix("KILL ") {
            *fix = format!("CALL mysql.rds_kill({session})");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::reword;

    #[test]
    fn what_needs_super_is_done_by_the_service() {
        let mut fixes = [
            "SET GLOBAL binlog_format = 'ROW'",
            "KILL 7",
            "XA COMMIT 'a'",
        ]
        .map(str::to_owned);
        reword(&mut fixes);
        let expected = [
            "-- set in the RDS parameter group: binlog_format = 'ROW'",
            "CALL mysql.rds_kill(7)",
            "XA COMMIT 'a'",
        ];
        assert_eq!(fixes, expected);
    }
}
