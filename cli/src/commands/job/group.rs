//! Runs a command for each member of a job group, with one JSON document and one exit status.

use std::path::{Path, PathBuf};

use common::base::error_code::Code;
use common::base::failure_json::API_VERSION;
use common::base::failure_json::failure_to_json;
use serde_json::json;

use crate::cli::{GlobalArgs, OutputFormat};
use crate::output;
use crate::output::error::{self, Result};

/// Calls `run` with the index of each of `names` in turn. A member's failure does not stop the others,
/// but a timeout or a signal does.
pub async fn for_each_member(
    group: &str,
    names: &[String],
    global: &GlobalArgs,
    mut run: impl AsyncFnMut(usize) -> Result<u8>,
) -> Result<u8> {
    let (mut reports, mut unsuccessful, mut worst) = (Vec::new(), Vec::new(), 0);
    for (index, name) in names.iter().enumerate() {
        if global.output == OutputFormat::Table {
            output::print_line(&format!("== {name}"))?;
        }
        let (result, mut report) = output::capture_json(Box::pin(run(index))).await;
        let exit = result.unwrap_or_else(|failure| {
            error::print_to_stderr(&failure, crate::logging::use_color(global));
            report = failure_to_json(&failure, failure.code.exit());
            failure.code.exit()
        });
        report["member"] = name.as_str().into();
        reports.push(report);
        if exit != 0 {
            unsuccessful.push(name.as_str());
            worst = std::cmp::max_by_key(exit, worst, |exit| severity(*exit));
        }
        if exit >= Code::TimedOut.exit() {
            break;
        }
    }
    let succeeded = reports.len() - unsuccessful.len();
    let mut text = format!(
        "\ngroup {group}: {succeeded} of {} succeeded",
        output::plural(names.len() as u64, "member")
    );
    if !unsuccessful.is_empty() {
        text.push_str(&format!("; see {} above", unsuccessful.join(", ")));
    }
    let json =
        json!({"api_version": API_VERSION, "job": group, "members": reports, "exit_code": worst});
    output::print_result(global, &json, &text)?;
    Ok(worst)
}

/// Orders exit statuses. An error outranks differences, because the result is then incomplete.
fn severity(exit: u8) -> u8 {
    match exit {
        0 => 0,
        _ if exit == Code::NotVerified.exit() => 1,
        _ if exit == Code::Differences.exit() => 2,
        _ if exit < Code::TimedOut.exit() => 3,
        _ => 4,
    }
}

/// Returns the path of a member's own file, such as `report.shop.s0.html` for `report.html`.
pub fn member_path(path: &Path, member: &str) -> PathBuf {
    match path.extension() {
        Some(extension) => path.with_extension(format!("{member}.{}", extension.to_string_lossy())),
        None => path.with_extension(member),
    }
}
