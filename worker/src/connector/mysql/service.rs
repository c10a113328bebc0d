//! Servers that Amazon runs (RDS, Aurora). Nobody there is SUPER: what a statement changes elsewhere is set in the
//! service's parameter group, or done by its procedures.

use super::session::Session;

/// Where the programs of such a server are.
const HOME: &str = "/rdsdbbin/";

pub async fn is_one(session: &mut Session) -> bool {
    let home = session.cell("SELECT @@basedir").await;
    home.is_ok_and(|home| home.is_some_and(|home| home.starts_with(HOME)))
}

/// Puts statements that mend something as they can be followed there.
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
