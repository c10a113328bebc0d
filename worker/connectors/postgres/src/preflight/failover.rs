//! Checks whether CDC could continue after a failover of the source, as far as the primary shows the
//! settings of its standbys.

use common::base::error_code::Code;
use common::cdc::FollowMode;
use common::plan::preflight_result::Check;
use connector_base::Result;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};

use super::check_context::PostgresChecker;
use crate::cdc::failover_slots::{
    ABSENT_STANDBYS_QUERY, ABSENT_STANDBYS_REMEDY, supports_failover_slots,
};
use crate::connection::managed_services::Activation;

pub(super) const CHECK_NAME: &str = "failover";

/// Query for the number of standbys, the slots of those that have one, whether one of those sends
/// feedback, and whether one synchronizes slots. The synchronizing session has the standby's
/// application name if `primary_conninfo` sets one.
const STANDBYS_QUERY: &str = "WITH standby AS (SELECT r.application_name, s.slot_name, \
    coalesce(s.xmin, s.catalog_xmin) AS xmin FROM pg_catalog.pg_stat_replication r LEFT JOIN \
    pg_catalog.pg_replication_slots s ON s.active_pid = r.pid JOIN pg_catalog.pg_stat_activity a ON \
    a.pid = r.pid WHERE a.datid IS NULL AND r.application_name NOT IN ('pg_basebackup', \
    'pg_receivewal')) SELECT count(*)::text, string_agg(slot_name::text, ', ' ORDER BY slot_name), \
    bool_or(xmin IS NOT NULL)::text, (EXISTS (SELECT FROM pg_catalog.pg_stat_activity a WHERE a.datid \
    IS NOT NULL AND (a.application_name LIKE '%slotsync worker' OR a.application_name IN (SELECT \
    application_name FROM standby))))::text FROM standby";

pub(crate) async fn check_failover(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    if checker.request.spec.target.is_archive() {
        return Ok(checker.passed(CHECK_NAME, "not applicable: a backup does not fail over"));
    }
    if checker.session.server.in_recovery {
        return Ok(checker.passed(CHECK_NAME, "CDC continues if this standby is promoted"));
    }
    if !supports_failover_slots(&checker.session) {
        let found = "standbys cannot take over a replication slot before PostgreSQL 17, so a \
             failover requires a resync";
        return Ok(checker.passed(CHECK_NAME, found));
    }
    let absent = checker.query_rows(ABSENT_STANDBYS_QUERY).await?.concat();
    if !absent.is_empty() {
        let found = format!(
            "synchronized_standby_slots lists slots without a connected standby: {}",
            format_name_list(&absent)
        );
        let check = checker.warning(CHECK_NAME, Code::CheckFound, found);
        return Ok(check
            .means("the server sends the job no changes until every listed standby is connected")
            .fix(format!("-- {ABSENT_STANDBYS_REMEDY}")));
    }
    check_standby_settings(checker).await
}

async fn check_standby_settings(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    check_standbys(checker).await
}

async fn check_standbys(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let standbys = checker.query_row(STANDBYS_QUERY).await?;
    if standbys.number(0) == 0 {
        return Ok(checker.passed(CHECK_NAME, "no standby is connected"));
    }
    let slots = standbys.text(1);
    let is_ordered = !(checker.setting("synchronized_standby_slots").await?).is_empty();
    let requirements = [
        (
            !slots.is_empty(),
            "no standby uses a physical replication slot",
            "SELECT pg_create_physical_replication_slot('standby'); -- then set primary_slot_name on \
             the standby, and list the slot in synchronized_standby_slots on the primary"
                .to_owned(),
        ),
        (
            standbys.is_true(2),
            "no standby sends feedback through a slot",
            checker.hosting.set_parameter("hot_standby_feedback", "on", Activation::ReloadStandby),
        ),
        (
            standbys.is_true(3),
            "no standby synchronizes replication slots",
            checker.hosting.set_parameter("sync_replication_slots", "on", Activation::ReloadStandby) + ", whose primary_conninfo must include a dbname",
        ),
        (
            is_ordered || slots.is_empty(),
            "synchronized_standby_slots is empty, so the job can get ahead of the standbys",
            checker.hosting.set_and_reload("synchronized_standby_slots", format!("'{slots}'")).join("; "),
        ),
    ];
    let unmet = requirements.into_iter().filter(|(is_met, ..)| !is_met);
    let (found, fixes): (Vec<&str>, Vec<String>) = unmet.map(|(_, what, fix)| (what, fix)).unzip();
    if found.is_empty() {
        return Ok(checker.passed(CHECK_NAME, "a standby synchronizes replication slots"));
    }
    // A job that ends by itself is too short to justify reconfiguring the standbys.
    if checker.request.spec.follow != FollowMode::Live {
        return Ok(checker.passed(CHECK_NAME, found.join("; ")));
    }
    let check = checker
        .warning(CHECK_NAME, Code::CheckFound, found.join("; "))
        .means("after a failover of the source, the job may need a resync before CDC continues");
    Ok(with_fixes(check, fixes))
}
