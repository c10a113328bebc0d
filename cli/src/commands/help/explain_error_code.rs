//! `sterna explain`: describes an error code or a data loss code, or lists all codes.

use common::base::did_you_mean::closest_match;
use common::base::error_code::{Code, Failure};
use common::plan::data_loss::Loss;
use common::plan::loss_acceptance::Accepted;
use serde_json::json;

use super::error_pages::render_error_page;
use crate::cli::{GlobalArgs, OutputFormat};
use crate::output;
use crate::output::error::Result;

enum ExplainTopic {
    Error(Code),
    Loss(Loss),
}

pub fn run(code: Option<&str>, global: &GlobalArgs) -> Result<u8> {
    match (code.map(find_topic).transpose()?, global.output) {
        (None, OutputFormat::Table) => output::print_line(&render_code_list())?,
        (None, OutputFormat::Json) => output::print_json(&json!({
            "api_version": common::base::failure_json::API_VERSION,
            "errors": Code::ALL.iter().map(|code| error_code_json(*code)).collect::<Vec<_>>(),
            "losses": Loss::ALL.iter().map(|loss| loss_code_json(*loss)).collect::<Vec<_>>(),
        }))?,
        (Some(ExplainTopic::Error(code)), OutputFormat::Table) => {
            output::print_line(&render_error_page(code))?
        }
        (Some(ExplainTopic::Loss(loss)), OutputFormat::Table) => {
            output::print_line(&loss_page(loss))?
        }
        (Some(ExplainTopic::Error(code)), OutputFormat::Json) => {
            output::print_json(&error_code_json(code))?
        }
        (Some(ExplainTopic::Loss(loss)), OutputFormat::Json) => {
            output::print_json(&loss_code_json(loss))?
        }
    }
    Ok(0)
}

fn render_code_list() -> String {
    let errors = Code::ALL.iter().map(|code| {
        let exit = code.exit().to_string();
        vec![code.to_string(), exit, code.title().to_owned()]
    });
    let losses = Loss::ALL.iter().map(|loss| {
        vec![
            loss.to_string(),
            loss.title().to_owned(),
            loss.accepted().to_owned(),
        ]
    });
    format!(
        "{}\n\nData loss codes, for --accept CODE:table.column:\n{}",
        output::render_table(&["CODE", "#EXIT", "TITLE"], errors.collect()),
        output::render_table(&["CODE", "VALUES", "ONCE ACCEPTED"], losses.collect()),
    )
}

fn error_code_json(code: Code) -> serde_json::Value {
    json!({
        "api_version": common::base::failure_json::API_VERSION,
        "code": code.as_str(),
        "title": code.title(),
        "effect": code.effect(),
        "do": code.fix(),
        "exit_code": code.exit(),
    })
}

fn loss_code_json(loss: Loss) -> serde_json::Value {
    json!({
        "api_version": common::base::failure_json::API_VERSION,
        "code": loss.code(),
        "values": loss.title(),
        "once_accepted": loss.accepted(),
        "accept": format!("{loss}:TABLE.COLUMN"),
    })
}

fn loss_page(loss: Loss) -> String {
    format!(
        "# {loss}: {values}\n\n\
         Some targets cannot store values of this kind. If `sterna plan` shows that a column \
         may\n\
         contain one, each value is checked before it is written.\n\n\
         | | |\n\
         |---|---|\n\
         | not accepted | such a value stops the job with error ST4002, which names the \
         table, column and value; an inherently lossy cast is refused (exit status 8) before \
         anything is changed |\n\
         | accepted | {accepted} |\n\
         | how to accept it | `--accept {loss}:TABLE.COLUMN`, or `accept = \
         [\"{loss}:TABLE.COLUMN\"]` in the job file; both names may be patterns |\n",
        values = loss.title(),
        accepted = loss.accepted(),
    )
}

fn find_topic(text: &str) -> Result<ExplainTopic> {
    let (upper, lower) = (text.to_uppercase(), text.to_lowercase());
    let upper = match text.parse::<u16>() {
        Ok(number) => format!("ST{number}"),
        Err(_) => upper,
    };
    if let Some(code) = Code::ALL.iter().find(|code| code.as_str() == upper) {
        return Ok(ExplainTopic::Error(*code));
    }
    if let Some(loss) = Loss::ALL.iter().find(|loss| loss.code() == lower) {
        return Ok(ExplainTopic::Loss(*loss));
    }
    if lower.parse().is_ok_and(Accepted::is_omission) {
        return Ok(ExplainTopic::Error(Code::LossNotAccepted));
    }
    let errors: Vec<&str> = Code::ALL.iter().map(|code| code.as_str()).collect();
    let losses: Vec<&str> = Loss::ALL.iter().map(|loss| loss.code()).collect();
    let near = closest_match(&upper, &errors).or_else(|| closest_match(&lower, &losses));
    let failure = Failure::new(
        Code::Usage,
        format!("unknown error or data loss code {text:?}"),
    );
    Err(match near {
        Some(near) => failure.fix(format!(
            "did you mean {near}? `sterna explain` lists all codes"
        )),
        None => failure.fix("`sterna explain` lists all codes"),
    })
}
