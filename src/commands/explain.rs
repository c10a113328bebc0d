//! `sterna explain`: describes an error code or a data loss code, or lists all codes.

use common::code::{Code, Failure};
use common::fidelity::Loss;
use common::nearest::nearest;
use serde_json::json;

use crate::cli::{Global, Output};
use crate::error::{Result, page};
use crate::output;

enum Topic {
    Error(Code),
    Loss(Loss),
}

pub fn run(code: Option<&str>, global: &Global) -> Result<u8> {
    match (code.map(find).transpose()?, global.output) {
        (None, Output::Table) => output::line(&list())?,
        (None, Output::Json) => output::json(&json!({
            "api_version": common::status::API_VERSION,
            "errors": Code::ALL.iter().map(|code| error(*code)).collect::<Vec<_>>(),
            "losses": Loss::ALL.iter().map(|one| loss(*one)).collect::<Vec<_>>(),
        }))?,
        (Some(Topic::Error(code)), Output::Table) => output::line(&page(code))?,
        (Some(Topic::Loss(one)), Output::Table) => output::line(&loss_page(one))?,
        (Some(Topic::Error(code)), Output::Json) => output::json(&error(code))?,
        (Some(Topic::Loss(one)), Output::Json) => output::json(&loss(one))?,
    }
    Ok(0)
}

fn list() -> String {
    let errors = Code::ALL.iter().map(|code| {
        let exit = code.exit().to_string();
        vec![code.to_string(), exit, code.title().to_owned()]
    });
    let losses = Loss::ALL.iter().map(|one| {
        vec![
            one.to_string(),
            one.title().to_owned(),
            one.accepted().to_owned(),
        ]
    });
    format!(
        "{}\n\nData loss codes, for --accept CODE:table.column:\n{}",
        output::table(&["CODE", "#EXIT", "TITLE"], errors.collect()),
        output::table(&["CODE", "VALUES", "ONCE ACCEPTED"], losses.collect()),
    )
}

fn error(code: Code) -> serde_json::Value {
    json!({
        "api_version": common::status::API_VERSION,
        "code": code.as_str(),
        "title": code.title(),
        "effect": code.effect(),
        "do": code.fix(),
        "exit_code": code.exit(),
    })
}

fn loss(one: Loss) -> serde_json::Value {
    json!({
        "api_version": common::status::API_VERSION,
        "code": one.code(),
        "values": one.title(),
        "once_accepted": one.accepted(),
        "accept": format!("{one}:TABLE.COLUMN"),
    })
}

fn loss_page(one: Loss) -> String {
    format!(
        "# {one}: {values}\n\nSome targets cannot store values of this kind. If `sterna plan` \
         shows that a column may\ncontain one, each value is checked before it is \
         written.\n\n| | |\n|---|---|\n| not accepted | such a value stops the job with error \
         ST4002, which names the table, column and value; an inherently lossy cast is refused \
         (exit status 8) before anything is changed |\n| accepted | {accepted} |\n| how to \
         accept it | `--accept {one}:TABLE.COLUMN`, or `accept = [\"{one}:TABLE.COLUMN\"]` in \
         the job file; both names may be patterns |\n",
        values = one.title(),
        accepted = one.accepted(),
    )
}

fn find(text: &str) -> Result<Topic> {
    let (upper, lower) = (text.to_uppercase(), text.to_lowercase());
    let upper = match text.parse::<u16>() {
        Ok(number) => format!("ST{number}"),
        Err(_) => upper,
    };
    if let Some(code) = Code::ALL.iter().find(|code| code.as_str() == upper) {
        return Ok(Topic::Error(*code));
    }
    if let Some(one) = Loss::ALL.iter().find(|one| one.code() == lower) {
        return Ok(Topic::Loss(*one));
    }
    let errors: Vec<&str> = Code::ALL.iter().map(|code| code.as_str()).collect();
    let losses: Vec<&str> = Loss::ALL.iter().map(|one| one.code()).collect();
    let near = nearest(&upper, &errors).or_else(|| nearest(&lower, &losses));
    let failure = Failure::new(Code::Usage, format!("unknown error or data loss code {text:?}"));
    Err(match near {
        Some(near) => failure.fix(format!("did you mean {near}? `sterna explain` lists all codes")),
        None => failure.fix("`sterna explain` lists all codes"),
    })
}
