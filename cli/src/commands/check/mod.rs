//! `sterna check`: runs the preflight checks on source and target in this process and prints the
//! results. With `--data`, also assesses all rows. Changes nothing and keeps no state.

mod assessment;
mod findings_output;
mod group_results;
mod resolved_job_file;
mod setting;

use common::base::error_code::{Code, Failure};
use common::base::failure_json::API_VERSION;
use common::base::glob_pattern::Pattern;
use common::base::id::JobUid;
use common::plan::preflight_result::{Check, CheckOutcome};
use worker::preflight;

use self::assessment::Assessment;
use self::resolved_job_file::ResolvedJobFile;
use crate::cli::{CheckArgs, GlobalArgs, OutputFormat};
use crate::config::{job_builder, job_group};
use crate::embedded::state_dir;
use crate::logging;
use crate::output;
use crate::output::error::{self, Result};
use crate::output::html::{self, HtmlCell};
use crate::signals::{Signals, StopSignal};
use common::spec::job::JobSpec;
use common::spec::job_file::JobDefinition;
use connector_base::shared::connection::secrets::Secrets;

pub async fn run(args: CheckArgs, global: &GlobalArgs, signals: Signals) -> Result<u8> {
    let (include, skip) = (parse_patterns(&args.include)?, parse_patterns(&args.skip)?);
    if let Some(path) = &args.html {
        html::check_writable(path)?;
    }
    let (mut definition, secrets) = job_builder::build_definition(&args.job, None)?;
    if args.resync {
        definition.0.adopt_target();
        job_builder::validate_job(&definition.0)?;
    }
    let checking = Box::pin(check_all(&args, (&definition, &secrets), global, signals));
    let (mut checks, assessment) = match checking.await? {
        Ok(results) => results,
        Err(stop) => return Ok(stop.exit_code()),
    };
    let [source, target] = shown_urls(&definition);
    let is_selected = |name: &str| {
        let included = include.is_empty() || include.iter().any(|glob| glob.is_match(name));
        included && !skip.iter().any(|glob| glob.is_match(name))
    };
    checks.retain(|check| is_selected(&check.name));
    let exit = match preflight::worst_grade(&checks) {
        Some(CheckOutcome::Failed) => Code::CheckFailed.exit(),
        _ => 0,
    };
    if let Some(path) = &args.html {
        let page = render_html(&checks, &source, &target, assessment.as_ref());
        html::write_atomically(path, &page)?;
    }
    match global.output {
        OutputFormat::Json => {
            let mut report = serde_json::json!({
                        "api_version": API_VERSION,
                        "source": source,
                        "target": target,
                        "checks": checks,
                        "passed": count_grade(&checks, CheckOutcome::Passed),
                        "warnings": count_grade(&checks, CheckOutcome::Warning),
                        "failed": count_grade(&checks, CheckOutcome::Failed),
                        "exit_code": exit,
            });
            if let Some(assessment) = &assessment {
                report["data"] = serde_json::json!(assessment);
            }
            output::print_json(&report)?;
        }
        OutputFormat::Table => {
            let findings = assessment
                .as_ref()
                .map(|assessment| findings_output::render_text(assessment, &checks));
            output::print_line(&(render_text(&checks) + &findings.unwrap_or_default()))?;
        }
    }
    if exit != 0 {
        let named = checks
            .iter()
            .filter(|check| check.grade == CheckOutcome::Failed);
        let names: Vec<&str> = named.map(|check| check.name.as_str()).collect();
        let failure = Failure::new(Code::CheckFailed, names.join(", "));
        error::print_to_stderr(&failure, logging::use_color(global));
    }
    Ok(exit)
}

/// The results of the checks, or the signal that interrupted them.
type Interruptible<T> = std::result::Result<T, StopSignal>;

/// The checks, and the assessment if all rows were scanned.
type CheckResults = (Vec<Check>, Option<Assessment>);

/// Returns the URLs of the source and target. A side with several databases lists all.
fn shown_urls((spec, group): &JobDefinition) -> [String; 2] {
    [("source", &spec.source), ("target", &spec.target)].map(|(role, endpoint)| match group {
        Some(group) if group.endpoint_role() == Some(role) => Vec::from_iter(
            group
                .endpoints
                .iter()
                .map(|(_, endpoint)| endpoint.url.as_str()),
        )
        .join(", "),
        _ => endpoint.url.clone(),
    })
}

/// Checks the job or every member of the group, and writes the file of `--write-job`.
async fn check_all(
    args: &CheckArgs,
    (definition, secrets): (&JobDefinition, &Secrets),
    global: &GlobalArgs,
    mut signals: Signals,
) -> Result<Interruptible<CheckResults>> {
    let path = args.write_job.as_deref();
    let job_file = path
        .map(|path| ResolvedJobFile::new(path, &args.job, definition))
        .transpose()?;
    let jobs = job_group::expand(definition, secrets).await?;
    let mut results = Vec::new();
    for job in &jobs {
        let (mut spec, signals) = (
            Box::pin(worker::databases::for_preview(job, secrets)).await,
            signals.clone(),
        );
        let outcome = if args.data {
            if spec.is_merged() {
                spec.merged_sources
                    .extend(jobs.iter().map(|member| member.source.clone()));
            }
            Box::pin(assessment::run(args, &spec, secrets, global, signals)).await?
        } else {
            run_checks(&spec, secrets, signals)
                .await
                .map(|checks| (checks, None))
        };
        match outcome {
            Ok(result) => results.push(result),
            Err(stop) => return Ok(Err(stop)),
        }
    }
    let group = jobs.first().and_then(|spec| spec.group.as_ref());
    let (mut checks, mut assessment) = match group {
        Some(group) => group_results::combine(group, results),
        None => results.pop().unwrap_or_default(),
    };
    if group.is_some() {
        let checking = Box::pin(preflight::group::check_members(&jobs, secrets));
        tokio::select! {
            found = checking => checks.extend(found),
            stop = signals.wait_for_stop() => return Ok(Err(stop)),
        }
    }
    if let (Some(file), Some(assessment)) = (job_file, &mut assessment) {
        file.write(&assessment.decisions)?;
        assessment.job_file.clone_from(&args.write_job);
    }
    Ok(Ok((checks, assessment)))
}

async fn run_checks(
    spec: &JobSpec,
    secrets: &Secrets,
    mut signals: Signals,
) -> Interruptible<Vec<Check>> {
    let opposite = Vec::from_iter(state_dir::find_opposite_job(spec).map(JobUid));
    let mut checks = tokio::select! {
        checks = Box::pin(preflight::run(spec, secrets, &opposite)) => checks,
        stop = signals.wait_for_stop() => return Err(stop),
    };
    checks.extend(preflight::check_saved_rows(
        spec,
        state_dir::saved_rows_dir(),
    ));
    Ok(checks)
}

fn parse_patterns(patterns: &[String]) -> Result<Vec<Pattern<'_>>> {
    let compiled = patterns.iter().map(|pattern| {
        Pattern::parse(pattern).map_err(|error| Failure::new(Code::Usage, error.to_string()))
    });
    compiled.collect()
}

fn count_grade(checks: &[Check], grade: CheckOutcome) -> usize {
    checks.iter().filter(|check| check.grade == grade).count()
}

fn grade_label(grade: CheckOutcome) -> &'static str {
    match grade {
        CheckOutcome::Passed => "passed",
        CheckOutcome::Warning => "warning",
        CheckOutcome::Failed => "FAILED",
    }
}

fn render_text(checks: &[Check]) -> String {
    let mut text = String::new();
    let width = checks
        .iter()
        .map(|check| check.name.len())
        .max()
        .unwrap_or(0);
    for check in checks {
        let (side, grade, name) = (check.end.word(), grade_label(check.grade), &check.name);
        text.push_str(&format!(
            "{grade:<8} {side:<7} {name:<width$}  {}\n",
            check.found
        ));
        if !check.means.is_empty() {
            text.push_str(&format!("{:10}impact {}\n", "", check.means));
        }
        for fix in &check.fixes {
            text.push_str(&format!("{:10}fix    {fix}\n", ""));
        }
    }
    text.push_str(&format!("\n{}", summary_line(checks)));
    text
}

fn summary_line(checks: &[Check]) -> String {
    format!(
        "{} passed, {}, {} failed",
        count_grade(checks, CheckOutcome::Passed),
        output::plural(count_grade(checks, CheckOutcome::Warning) as u64, "warning"),
        count_grade(checks, CheckOutcome::Failed)
    )
}

fn render_html(
    checks: &[Check],
    source: &str,
    target: &str,
    assessment: Option<&Assessment>,
) -> String {
    let counts = html::render_counts(&[
        (
            "passed",
            count_grade(checks, CheckOutcome::Passed).to_string(),
            "good",
        ),
        (
            "warnings",
            count_grade(checks, CheckOutcome::Warning).to_string(),
            "warn",
        ),
        (
            "failed",
            count_grade(checks, CheckOutcome::Failed).to_string(),
            "bad",
        ),
    ]);
    let row = |check: &Check| {
        vec![
            HtmlCell::Text(check.name.clone()),
            HtmlCell::Text(check.end.word().to_owned()),
            HtmlCell::Text(grade_label(check.grade).to_owned()),
            HtmlCell::Text(check.found.clone()),
            HtmlCell::Text(check.means.clone()),
            HtmlCell::Value(Some(check.fixes.join("\n"))),
        ]
    };
    let rows: Vec<Vec<HtmlCell>> = checks.iter().map(row).collect();
    let headers = ["check", "side", "result", "found", "impact", "fix"];
    let body = maud::html! {
        p { (source) " → " (target) }
        (counts)
        (html::render_table("checks", &headers, &rows))
        @if let Some(assessment) = assessment { (findings_output::render_html(assessment)) }
    };
    html::render_page("sterna check", &body)
}

#[cfg(test)]
mod tests {
    use common::plan::preflight_result::CheckScope;

    use super::*;

    #[test]
    fn failed_check_is_shown_with_its_fix() {
        let checks = [
            Check::passed("version", CheckScope::Source, "10.11"),
            Check::failed(
                "log",
                CheckScope::Source,
                Code::LogUnusable,
                "log_bin is <OFF>",
            )
            .means("CDC is unavailable")
            .fix("SET GLOBAL x = 1"),
        ];
        let text = render_text(&checks);
        assert!(text.contains("FAILED   source  log"), "{text}");
        assert!(text.contains("fix    SET GLOBAL x = 1"), "{text}");
        assert!(text.ends_with("1 passed, 0 warnings, 1 failed"), "{text}");
        let page = render_html(&checks, "sqlite:a", "sqlite:b", None);
        assert!(page.contains("log_bin is &lt;OFF&gt;"), "{page}");
    }

    #[test]
    fn invalid_pattern_is_rejected() {
        assert!(parse_patterns(&["[".to_owned()]).is_err());
        assert_eq!(
            parse_patterns(&["clock*".to_owned()]).expect("valid").len(),
            1
        );
    }
}
