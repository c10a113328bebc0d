//! Compares the GRANT statements of the MySQL and MariaDB setup page with the privileges of the
//! accounts that the end-to-end tests use.

use std::collections::BTreeSet;

use test_support::accounts::mysql::{Flavor, GRANTS};

use super::page::ManualPage;

/// Returns `PRIVILEGE ON OBJECT` for each privilege of a comma-separated list.
fn expand(privileges: &str, object: &str) -> Vec<String> {
    let privileges = privileges.replace("(user, host)", "(user,host)");
    privileges
        .split(", ")
        .map(|privilege| format!("{} ON {object}", privilege.trim()))
        .collect()
}

/// Returns the privileges that the page grants, without the lines that end in `skipped_marker`.
fn documented_grants(skipped_marker: &str) -> BTreeSet<String> {
    let page = ManualPage::read("docs/setup/mysql-mariadb.md");
    let sql = page.blocks("sql").concat().replace("\n  ON ", " ON ");
    sql.lines()
        .filter(|line| !line.ends_with(skipped_marker))
        .filter_map(|line| line.strip_prefix("GRANT "))
        .flat_map(|grant| {
            let (privileges, rest) = grant.split_once(" ON ").expect(grant);
            let (object, _) = rest.split_once(" TO migrator;").expect(grant);
            expand(privileges, object)
        })
        .collect()
}

#[test]
fn the_manual_grants_exactly_the_privileges_of_the_test_accounts() {
    for (server, skipped_marker) in [(Flavor::Mysql, "-- MariaDB"), (Flavor::Mariadb, "-- MySQL")] {
        let mut tested = BTreeSet::new();
        for (_, flavor, privileges, object) in GRANTS {
            if [Flavor::Any, server].contains(flavor) {
                tested.extend(expand(privileges, &object.replace("DATABASE", "shop.*")));
            }
        }
        assert_eq!(documented_grants(skipped_marker), tested);
    }
}
