//! Decides from the servers' time zones whether a job may assume UTC, and which defaults and
//! views change.

use super::columns::{ColumnPair, column_names};
use crate::assessment::decision::{Decision, JobSetting, list_names};
use crate::assessment::finding::Severity;
use crate::base::error_code::Code;
use crate::plan::Plan;
use crate::plan::mapping::{find_origin, find_time_zone, needs_time_zone};
use crate::plan::objects::port_objects;
use crate::plan::preflight_result::{Check, CheckScope};
use crate::row::conversion::Zone;
use crate::schema::inventory::{Consequence, Item, Reason};
use crate::schema::{CanonicalType, Column, ColumnDefault};
use crate::spec::job::JobSpec;
use crate::sql::translate::{Purpose, Server, Translator, UTC_CAVEAT};

/// The name of [`ServerZones::check`].
pub const TIME_ZONE_CHECK: &str = "time-zone";
const UTC: &str = "UTC";

/// The time zones that the servers give new sessions. A backup has that of its source. A file has
/// none, and counts as UTC.
#[derive(Clone, Debug, Default)]
pub struct ServerZones {
    pub source: Option<String>,
    pub target: Option<String>,
}

impl ServerZones {
    /// Returns whether some zones could give [`ServerZones::check`] a finding.
    pub fn are_needed(spec: &JobSpec, plan: &Plan) -> bool {
        clock_columns(plan).next().is_some()
            || time_zone(spec, plan, &Self::default()).is_some()
            || !zoned_views(spec, plan).is_empty()
    }

    /// Fails if a column lacks the zone that its conversion needs, and lists the definitions that change.
    pub fn check(&self, spec: &JobSpec, plan: &Plan) -> Option<Check> {
        let [source, target] = self.names();
        let zones = format!("the source uses the time zone {source} and the target {target}");
        let items = self.changed_definitions(spec, plan);
        let check = match time_zone(spec, plan, self).filter(|_| !self.are_utc()) {
            Some(decision) => {
                let columns = list_names(&decision.subjects);
                let found = format!("{zones}, and only one side stores a zone for {columns}");
                Check::failed(TIME_ZONE_CHECK, CheckScope::Both, Code::CheckFailed, found)
                    .means("these times would shift unless the application writes UTC")
                    .fix(
                        "-- pass --time-zone (`time_zone` in a job file) with the zone in which \
                         the application writes, such as Europe/Berlin or UTC",
                    )
            }
            None if items.is_empty() => return None,
            None => Check::warning(TIME_ZONE_CHECK, CheckScope::Both, Code::CheckFound, zones)
                .means("defaults and views would compute dates and times in another zone")
                .fix("-- give the target the source's time zone"),
        };
        Some(check.with_items(items))
    }

    /// Returns the columns that a running job has converted as UTC, although a server is in another zone.
    pub fn assumed_utc(&self, spec: &JobSpec, plan: &Plan) -> Vec<Item> {
        let decision = time_zone(spec, plan, self).filter(|_| !self.are_utc());
        let note = "a column that was added during CDC has a time zone on only one side, and its other \
                    times were taken as UTC: if the application writes another zone, start a new job \
                    with --time-zone";
        let columns = decision.into_iter().flat_map(|decision| decision.subjects);
        columns
            .map(|name| zone_item(&name).with_note(note))
            .collect()
    }

    /// Returns the defaults and views that would compute in another zone than on the source.
    pub fn changed_definitions(&self, spec: &JobSpec, plan: &Plan) -> Vec<Item> {
        let mut items = self.changed_defaults(spec, plan);
        let [source, target] = self.names();
        for (name, has_caveat) in zoned_views(spec, plan) {
            // A target without zoned timestamps computes in UTC, whatever its session's zone is.
            let zone = if has_caveat { UTC } else { target };
            if self.source.is_some() && !is_same_zone(source, zone) {
                let note =
                    format!("view {name} computes dates and times in {zone} instead of {source}");
                items.push(zone_item(&name).with_note(note));
            }
        }
        items
    }

    fn changed_defaults(&self, spec: &JobSpec, plan: &Plan) -> Vec<Item> {
        if !self.differ() {
            return Vec::new();
        }
        let [source, target] = self.names();
        // An application that writes in another zone than its server's sets that of its sessions.
        let changed = clock_columns(plan).filter(|pair| {
            let rows = pair.table.rows();
            let row = rows
                .columns
                .iter()
                .find(|row| pair.table.source_name(&row.name) == pair.source.name);
            let stated = row.and_then(|row| find_time_zone(spec, &find_origin(spec, rows), row));
            stated.is_none_or(|zone| is_same_zone(zone.name(), source))
        });
        let note = format!(
            "a default stores the current time in {target} instead of {source}: give the target the \
             source's time zone, or pass --time-zone if the application's sessions set another one"
        );
        let items = changed.map(|pair| {
            zone_item(&pair.name())
                .with_parent(pair.table.source.full_name())
                .with_note(note.clone())
        });
        items.collect()
    }

    fn are_utc(&self) -> bool {
        self.names().iter().all(|name| is_same_zone(name, UTC))
    }

    /// Returns whether the source has a zone, and the target another one.
    fn differ(&self) -> bool {
        let [source, target] = self.names();
        self.source.is_some() && !is_same_zone(source, target)
    }

    fn names(&self) -> [&str; 2] {
        [&self.source, &self.target].map(|zone| zone.as_deref().unwrap_or(UTC))
    }
}

/// Asks for the time zone of the values that have one on only one side.
pub(super) fn time_zone(spec: &JobSpec, plan: &Plan, zones: &ServerZones) -> Option<Decision> {
    let (from, to, mut names) = (plan.source.engine, plan.target.engine, Vec::new());
    for table in &plan.tables {
        let rows = table.unconverted_rows();
        let origin = find_origin(spec, &rows);
        for (row, target) in rows.copied_columns().zip(table.written()) {
            if needs_time_zone((from, row), (to, target))
                && find_time_zone(spec, &origin, row).is_none()
            {
                names.push(format!(
                    "{}.{}",
                    table.source.full_name(),
                    table.source_name(&row.name)
                ));
            }
        }
    }
    let source_zone = zones.source.as_deref();
    let guess = source_zone.filter(|zone| parse_server_zone(zone).is_some());
    let mut advice = "the zone is a guess: state the one in which the application writes, such as \
        Europe/Berlin (Django and Rails write UTC by default), and assess again to find times that \
        the zone skips"
        .to_owned();
    advice.extend(source_zone.map(|zone| format!("; the source server uses {zone}")));
    if source_zone != guess {
        advice += ", which is only an abbreviation: replace UTC with the zone's name";
    }
    if from.facts().is_file {
        advice +=
            "; a column that CURRENT_TIMESTAMP fills holds UTC, and can have its own time_zone";
    }
    let description =
        "only one side stores a time zone, and the other side's times are taken as UTC";
    let mut decision = Decision::new("time-zone", names, description)?;
    if !zones.are_utc() {
        decision.severity = Severity::Blocking;
    }
    Some(decision.with_choice(
        vec![JobSetting::TimeZone(guess.unwrap_or(UTC).to_owned())],
        advice,
    ))
}

/// Rejects abbreviations: EST and GMT parse as fixed offsets, but may stand for a zone's winter.
fn parse_server_zone(name: &str) -> Option<Zone> {
    Zone::parse(name)
        .ok()
        .filter(|_| name == UTC || name.contains(['/', ':']))
}

/// Names the instants that the target displays in another time zone than the source.
pub(super) fn session_time_zone(plan: &Plan, zones: &ServerZones) -> Option<Decision> {
    let differs = plan.source.engine != plan.target.engine && zones.differ();
    let zone = zones.source.as_deref().filter(|_| differs)?;
    let names = column_names(plan, |column| {
        matches!(column.source.canonical, CanonicalType::Timestamp { .. })
    });
    let description = format!("the source server displays these times in the zone {zone}");
    let advice = "make sure that the application's sessions have the same time zone on the target";
    Some(Decision::new("session-time-zone", names, description)?.with_choice(Vec::new(), advice))
}

/// Returns whether two zones that servers report always have the same offset.
pub fn is_same_zone(left: &str, right: &str) -> bool {
    let zones = parse_server_zone(left).zip(parse_server_zone(right));
    left == right || zones.is_some_and(|(left, right)| left.has_same_offsets(&right))
}

fn zone_item(name: &str) -> Item {
    Item::omitted(
        "time zone of",
        name,
        Reason::NoEquivalent,
        Consequence::Results,
    )
}

/// Returns the columns that both engines fill with the local date or time of the writing session.
fn clock_columns(plan: &Plan) -> impl Iterator<Item = ColumnPair<'_>> {
    let is_translated = plan.source.engine != plan.target.engine;
    let translator = Translator::new(Server::from(&plan.source), Server::from(&plan.target));
    ColumnPair::in_plan(plan).filter(move |pair| {
        let is_instant =
            |column: &Column| matches!(column.canonical, CanonicalType::Timestamp { .. });
        if !is_translated
            || pair.target.default.is_none()
            || is_instant(pair.source)
            || is_instant(pair.target)
        {
            return false;
        }
        let Some(ColumnDefault::Expression(sql)) = &pair.source.default else {
            return matches!(
                pair.source.default,
                Some(ColumnDefault::CurrentTimestamp { .. })
            );
        };
        let (rows, target) = (pair.table.rows(), &pair.table.target);
        let position = target
            .columns
            .iter()
            .position(|column| column == pair.target);
        let translated =
            position.map(|at| translator.expression(sql, Purpose::Default(at), rows, target));
        matches!(translated, Some(Ok(default)) if default.reads_session_zone)
    })
}

/// Returns the translated views that depend on the session's zone, each with whether the target
/// substitutes UTC for it.
fn zoned_views(spec: &JobSpec, plan: &Plan) -> Vec<(String, bool)> {
    let steps = port_objects(plan, spec).steps.into_iter();
    let zoned = steps.filter_map(|step| {
        let view = step.comparison.filter(|view| view.reads_session_zone)?;
        let uses_utc = view.caveats.iter().any(|caveat| caveat == UTC_CAVEAT);
        Some((step.object.source.name.clone(), uses_utc))
    });
    zoned.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_are_compared_by_their_offsets() {
        for (left, right, is_same) in [
            ("Etc/UTC", "UTC", true),
            ("+00:00", "UTC", true),
            ("+09:00", "Asia/Tokyo", true),
            ("Europe/Paris", "Europe/Berlin", true),
            ("Europe/London", "UTC", false),
            ("+01:00", "Europe/Berlin", false),
            ("GMT", "UTC", false),
        ] {
            assert_eq!(is_same_zone(left, right), is_same, "{left} and {right}");
        }
    }
}
