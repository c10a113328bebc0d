//! Replays the SQL that Django, Active Record and Laravel sent to each engine when the recording
//! script ran the sample applications.
//!
//! A recording has one statement per line, grouped under headings: `-- schema` (the migrations),
//! `-- rows`, and then the steps. A step's heading gives the outcome that the framework observed:
//! `-- NAME: answers VALUE`, `-- NAME: done` or `-- NAME: refused`.

use test_support::test_env::{Database, Kind};

use super::app_session::{AppSession, StatementOutcome};

macro_rules! recordings {
    ($kind:expr, $app:literal) => {
        match $kind {
            Kind::Postgres => ($app, include_str!(concat!($app, "/postgres.sql"))),
            Kind::Mariadb => ($app, include_str!(concat!($app, "/mariadb.sql"))),
            Kind::Mysql9 => ($app, include_str!(concat!($app, "/mysql9.sql"))),
            Kind::Sqlite => ($app, include_str!(concat!($app, "/sqlite.sql"))),
        }
    };
}

/// A heading of a recording and the statements under it.
struct RecordingSection {
    app: &'static str,
    heading: &'static str,
    statements: Vec<&'static str>,
}

fn parse_recordings(kind: Kind) -> Vec<RecordingSection> {
    let all = [
        recordings!(kind, "django"),
        recordings!(kind, "rails"),
        recordings!(kind, "laravel"),
    ];
    let mut parts = Vec::new();
    for (app, text) in all {
        for part in text.split("\n-- ").skip(1) {
            let mut lines = part.lines().map(|line| line.trim_end_matches(';'));
            parts.push(RecordingSection {
                app,
                heading: lines.next().expect("a heading"),
                statements: lines.collect(),
            });
        }
    }
    parts
}

/// Runs the statements under `heading` in all three recordings.
pub async fn run_section(heading: &str, at: &Database) {
    let parts = parse_recordings(at.kind).into_iter();
    let selected = parts.filter(|part| part.heading == heading);
    let statements: Vec<&str> = selected.flat_map(|part| part.statements).collect();
    at.exec(&statements).await;
}

/// Returns the statements that create and fill the tables of one framework.
pub fn setup_statements(app: &str, kind: Kind) -> Vec<&'static str> {
    let parts = parse_recordings(kind).into_iter();
    let setup = parts.filter(|part| part.app == app && ["schema", "rows"].contains(&part.heading));
    setup.flat_map(|part| part.statements).collect()
}

/// Runs every recorded step and asserts its recorded outcome. Steps listed in `differs`, as
/// `APP: NAME`, must have a different outcome instead.
pub async fn assert_recorded_steps(at: &Database, differs: &[&str], title: &str) {
    let mut session = AppSession::open(at).await;
    let mut wrong = Vec::new();
    for part in parse_recordings(at.kind) {
        let Some((name, recorded)) = part.heading.split_once(": ") else {
            continue;
        };
        let name = format!("{}: {name}", part.app);
        let [sql] = part.statements[..] else {
            panic!("{name} isn't one statement");
        };
        let value = recorded.strip_prefix("answers ");
        let sql = value.map_or(sql.to_owned(), |value| format!("SELECT ({sql}) = {value}"));
        let answer = session.execute(&sql).await;
        let is_expected = match recorded {
            "done" => matches!(answer, StatementOutcome::Yes | StatementOutcome::Done),
            "refused" => answer == StatementOutcome::Refused,
            _ => answer == StatementOutcome::Yes,
        };
        match (is_expected, differs.contains(&name.as_str())) {
            (true, true) => wrong.push(format!(
                "{name} is listed as an expected difference but had the recorded outcome"
            )),
            (false, false) => wrong.push(format!("{name}: {recorded}, but {answer:?}: {sql}")),
            _ => {}
        }
    }
    session.close().await;
    assert!(wrong.is_empty(), "{title}:\n{}", wrong.join("\n"));
}
