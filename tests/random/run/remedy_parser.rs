//! Parses the remedies in the error message of a failed job, so that tests can follow them as a
//! user would. Every suggested remedy must resolve the failure.

/// The action to take before the command is run again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemedyAction {
    AtSource(String),
    AtTarget(String),
    /// Run `sterna verify --plan` for these tables, then `sterna repair`.
    Repair(String),
    /// Add these options to all later runs.
    With(Vec<String>),
    /// Add these options to the next run only.
    Once(Vec<String>),
    /// Run this command against the running job, such as `reload -j shop -t orders`.
    Control(Vec<String>),
    /// Cancel the job, and let a new one adopt the target.
    Adopt,
    /// Repeat the cutover with `--no-reverse`.
    NoReverse,
    Again,
}

impl RemedyAction {
    /// Returns a short label for the run's list of failures.
    pub fn name(&self) -> String {
        match self {
            RemedyAction::AtSource(_) => "sql".to_owned(),
            RemedyAction::AtTarget(_) => "sql on the target".to_owned(),
            RemedyAction::Repair(_) => "repair".to_owned(),
            RemedyAction::With(options)
            | RemedyAction::Once(options)
            | RemedyAction::Control(options) => options.join(" "),
            RemedyAction::Adopt => "adopt".to_owned(),
            RemedyAction::NoReverse => "--no-reverse".to_owned(),
            RemedyAction::Again => "again".to_owned(),
        }
    }
}

/// Returns the lines of an error's `do` section that can be followed automatically, each with its
/// action.
pub fn parse_remedies(output: &str) -> Vec<(String, RemedyAction)> {
    let mut remedies = Vec::new();
    for line in remedy_lines(output) {
        // These tests run `sterna clone`, which exits when its job fails.
        if line.starts_with("or, on a cluster") {
            continue;
        }
        remedies.extend(parse_remedy(&line).map(|remedy| (line, remedy)));
    }
    remedies
}

fn remedy_lines(output: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut inside = false;
    for line in output.lines() {
        match line.strip_prefix("  do      ") {
            Some(first) => {
                inside = true;
                all.push(first.to_owned());
            }
            None if inside && line.starts_with("          ") => all.push(line.trim().to_owned()),
            None => inside = false,
        }
    }
    all
}

/// Returns the flags with which `line` disables a safeguard of a resync.
fn overrides(line: &str) -> Vec<String> {
    let flags = ["--allow-mass-delete", "--trust-source"].into_iter();
    flags
        .filter(|flag| line.contains(flag))
        .map(str::to_owned)
        .collect()
}

pub fn parse_remedy(line: &str) -> Option<RemedyAction> {
    let options =
        |words: &[&str]| -> Vec<String> { words.iter().map(|word| (*word).to_owned()).collect() };
    let sql = [
        "ALTER ", "SET ", "CREATE ", "DROP ", "GRANT ", "DELETE ", "UPDATE ",
    ];
    if sql.iter().any(|word| line.starts_with(word)) {
        return Some(match line.split_once(" on the target") {
            Some((sql, _)) => RemedyAction::AtTarget(sql.to_owned()),
            None => RemedyAction::AtSource(line.to_owned()),
        });
    }
    // These tests never alter or drop target tables, and a new copy would hide why the target
    // rejects the change.
    if line.contains("if it was altered or dropped on the target") {
        return None;
    }
    // A server that has failed over never returns.
    if line.starts_with("if the previous server is still the primary") {
        return None;
    }
    if let Some(tables) = option_value(line, "--reload ") {
        return Some(RemedyAction::Once(vec![format!("--reload={tables}")]));
    }
    if line.contains("cancel the job and start it again with --resync") {
        return Some(RemedyAction::Adopt);
    }
    if line.contains("with --resync") {
        return Some(RemedyAction::Once(
            [options(&["--resync"]), overrides(line)].concat(),
        ));
    }
    if line.contains("--no-reverse") {
        return Some(RemedyAction::NoReverse);
    }
    for verb in ["reload", "resync", "verify", "resume"] {
        if let Some(job) = option_value(line, &format!(" {verb} -j ")) {
            let mut command = [options(&[verb, "-j", &job]), overrides(line)].concat();
            if let Some(tables) = option_value(line, " -t ") {
                command.extend(options(&["-t", &tables]));
            }
            return Some(RemedyAction::Control(command));
        }
    }
    match option_value(line, " -t ") {
        Some(tables) if line.contains("sterna clone ") => {
            let again = [&format!("--table={tables}"), "--target-mode=recreate"];
            return Some(RemedyAction::Once(options(&again)));
        }
        Some(tables) if line.contains("sterna verify ") => {
            return Some(RemedyAction::Repair(tables));
        }
        _ => {}
    }
    parse_rerun(line)
}

/// Parses a remedy that repeats the command, possibly with further options.
fn parse_rerun(line: &str) -> Option<RemedyAction> {
    let flags = line.match_indices("--accept ");
    let accepted = flags.filter_map(|(at, flag)| option_value(&line[at..], flag));
    let mut more = Vec::from_iter(accepted.map(|accepted| format!("--accept={accepted}")));
    if !more.is_empty() {
        if line.contains("--target-mode recreate") {
            more.push("--target-mode=recreate".to_owned());
        }
        return Some(RemedyAction::With(more));
    }
    // The sessions of these tests write in UTC, whatever the server's zone is.
    if line.contains("pass --time-zone") {
        return Some(RemedyAction::With(vec!["--time-zone=UTC".to_owned()]));
    }
    for known in [
        "--drift apply",
        "--target-mode recreate",
        "--no-replay",
        "--set-replica-identity",
    ] {
        if line.contains(known) {
            return Some(RemedyAction::With(vec![known.replace(' ', "=")]));
        }
    }
    let again = ["the same command", "run again", "resume the job"];
    again
        .iter()
        .any(|word| line.contains(word))
        .then_some(RemedyAction::Again)
}

/// Returns the quoted or unquoted value that follows `option` in `line`.
fn option_value(line: &str, option: &str) -> Option<String> {
    let (_, rest) = line.split_once(option)?;
    let value = match rest.strip_prefix('\'') {
        Some(quoted) => quoted.split('\'').next(),
        // A trailing colon is punctuation, but an inner colon is part of the value:
        // `number-range:t.c: such a value …`.
        None => {
            let word = rest.split([' ', ',', '`']).next();
            word.map(|word| word.trim_end_matches(':'))
        }
    };
    value.map(str::to_owned)
}

#[test]
fn remedy_lines_are_parsed_into_actions() {
    let output = "error[ST2015]: a table was changed\n  what    t\n  do      run the same command with --reload 'a b': \
                reloads this table\n          use --drift apply (`drift = \"apply\"`): does so\n\
                \x20         DROP TABLE old on the target, then run the same command again\n          think about it\n\
                \x20         or sterna verify a b -t 't' --plan repair.json, `sterna repair` with it\n\
                \x20         --accept number-range:t.c: such a value becomes the nearest one\n\
                \x20         -- pass --time-zone (`time_zone` in a job file) with the zone\n";
    let actions: Vec<RemedyAction> = parse_remedies(output)
        .into_iter()
        .map(|(_, action)| action)
        .collect();
    let options = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    assert_eq!(
        actions,
        [
            RemedyAction::Once(options(&["--reload=a b"])),
            RemedyAction::With(options(&["--drift=apply"])),
            RemedyAction::AtTarget("DROP TABLE old".to_owned()),
            RemedyAction::Repair("t".to_owned()),
            RemedyAction::With(options(&["--accept=number-range:t.c"])),
            RemedyAction::With(options(&["--time-zone=UTC"])),
        ]
    );
}
