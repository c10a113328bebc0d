//! Reads a job file in TOML, YAML or JSON and reports its errors with line numbers. The `common`
//! crate interprets and validates the keys.

use std::io::Read;
use std::path::Path;

use common::archive::is_archive;
use common::base::count_formatting::plural;
use common::base::error_code::{Code, Failure};
use common::schema::Engine;
use common::spec::job::Endpoint;
use common::spec::job_file::{self, ConfigNode, FileProblem, JobDefinition};

use super::endpoint_url;
pub use super::toml_yaml_json_parsing::from_toml;
use super::toml_yaml_json_parsing::parse_tree;
use crate::output::error::Result;

/// Maximum size of a job file. Job files have at most a few hundred keys, so a larger file is
/// probably the wrong file.
const BYTES_MAX: u64 = 1 << 20;
const PROBLEMS_SHOWN_MAX: usize = 100;

fn read_text(path: &Path) -> Result<String> {
    let shown = path.display();
    let unread = |error| crate::output::error::io_failure(Code::JobFile, &shown, &error);
    // A pipe or a device has no size to check beforehand.
    let (file, mut bytes) = (std::fs::File::open(path).map_err(unread)?, Vec::new());
    file.take(BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(unread)?;
    if bytes.len() as u64 > BYTES_MAX {
        let what = format!("{shown}: the job file is larger than 1 MiB");
        return Err(Failure::new(Code::JobFile, what));
    }
    decode_text(bytes).ok_or_else(|| {
        let what = format!("{shown}: the job file is neither UTF-8 nor UTF-16 text");
        Failure::new(Code::JobFile, what)
    })
}

/// Reads the keys of a job file without validating them.
pub fn read_tree(path: &Path) -> Result<ConfigNode> {
    parse_tree(path, &read_text(path)?).map_err(|problems| problems_to_failure(path, &problems))
}

/// Reads and validates a job file, with the settings in `over` overriding those in the file.
/// The error lists all problems in the file.
pub fn read_definition(path: &Path, over: &[ConfigNode]) -> Result<JobDefinition> {
    let text = read_text(path)?;
    let parsed = parse_tree(path, &text).and_then(|mut root| {
        { over.iter().cloned() }.for_each(|over| job_file::merge_tree(&mut root, over));
        job_file::parse_definition(&root)
    });
    let mut definition = parsed
        .map_err(|problems| problems_to_failure(path, &explain_unusual_spaces(problems, &text)))?;
    for (role, end) in endpoints_mut(&mut definition) {
        let is_file = Engine::of_url(&end.url).is_some_and(|engine| engine.facts().is_file);
        if is_file || is_archive(&end.url) {
            end.url = endpoint_url::parse_endpoint(&role, &end.url)?.endpoint.url;
        }
        end.url = endpoint_url::normalize_scheme(&end.url);
    }
    Ok(definition)
}

/// Returns all endpoints, each with its role: `source`, `target`, or for example `target.s0`.
pub fn endpoints_mut((spec, group): &mut JobDefinition) -> Vec<(String, &mut Endpoint)> {
    let mut all = vec![
        ("source".to_owned(), &mut spec.source),
        ("target".to_owned(), &mut spec.target),
    ];
    if let Some(group) = group
        && let Some(role) = group.endpoint_role()
    {
        all.extend(
            group
                .endpoints
                .iter_mut()
                .map(|(name, end)| (format!("{role}.{name}"), end)),
        );
    }
    all
}

/// Decodes UTF-8 or UTF-16 text, with or without a byte order mark.
fn decode_text(bytes: Vec<u8>) -> Option<String> {
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks_exact(2);
        let is_complete = units.remainder().is_empty();
        let units: Vec<u16> = units.map(|pair| unit([pair[0], pair[1]])).collect();
        String::from_utf16(&units).ok().filter(|_| is_complete)
    };
    match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8(rest.to_vec()).ok(),
        // A job file starts with an ASCII character, so the position of the zero byte gives the
        // byte order.
        [first, 0, ..] if *first != 0 => wide(&bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => wide(&bytes, u16::from_be_bytes),
        _ => String::from_utf8(bytes).ok(),
    }
}

/// Points out non-ASCII spaces, such as the no-break spaces in text copied from a web page, on
/// lines that have a problem. They look like ordinary spaces but do not separate tokens.
fn explain_unusual_spaces(mut problems: Vec<FileProblem>, text: &str) -> Vec<FileProblem> {
    let is_unusual = |c: &char| c.is_whitespace() && !c.is_ascii();
    let by_line: Vec<Option<char>> = text
        .lines()
        .map(|line| line.chars().find(is_unusual))
        .collect();
    for problem in &mut problems {
        if let Some(Some(space)) = by_line.get(problem.line.saturating_sub(1) as usize) {
            problem.message.push_str(&format!(" (this line contains the non-ASCII space U+{:04X}; replace it with an ordinary space)", u32::from(*space)));
        }
    }
    problems
}

fn problems_to_failure(path: &Path, problems: &[FileProblem]) -> Failure {
    let line = |problem: &FileProblem| {
        let FileProblem {
            line,
            path: key,
            message,
        } = problem;
        let key = if key.is_empty() {
            ""
        } else {
            &format!("`{key}` ")
        };
        format!("{}:{line}: {key}{message}", path.display())
    };
    let mut lines: Vec<String> = problems.iter().take(PROBLEMS_SHOWN_MAX).map(line).collect();
    if problems.len() > PROBLEMS_SHOWN_MAX {
        lines.push(format!(
            "and {}",
            plural((problems.len() - PROBLEMS_SHOWN_MAX) as u64, "more problem")
        ));
    }
    Failure::new(Code::JobFile, lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOML: &str = "name = \"shop\"\n[source]\nurl = \"sqlite:/a.db\"\n[target]\n\
                    url = \"sqlite:/b.db\"\nmode = \"recreate\"\n[tables]\ninclude = [\"a*\"]\n";
    const YAML: &str = "name: shop\nsource:\n  url: sqlite:/a.db\ntarget:\n  url: sqlite:/b.db\n  \
                    mode: recreate\ntables:\n  include: [\"a*\"]\n";
    const JSON: &str = r#"{"name": "shop", "source": {"url": "sqlite:/a.db"},
    "target": {"url": "sqlite:/b.db", "mode": "recreate"}, "tables": {"include": ["a*"]}}"#;

    #[test]
    fn toml_yaml_and_json_give_the_same_job() {
        let read = |name: &str, text| {
            let root = parse_tree(Path::new(name), text).expect(name);
            job_file::parse_job_file(&root).expect(name)
        };
        let spec = read("a.toml", TOML);
        assert_eq!(spec.include, ["a*"]);
        assert_eq!(read("a.yaml", YAML), spec);
        assert_eq!(read("A.JSON", JSON), spec);
    }

    #[test]
    fn utf8_and_utf16_are_decoded_with_or_without_bom() {
        let text = "name = \"Größe\"";
        let units =
            |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        let (little, big) = (units(u16::to_le_bytes), units(u16::to_be_bytes));
        for bytes in [
            text.as_bytes().to_vec(),
            [&b"\xef\xbb\xbf"[..], text.as_bytes()].concat(),
            [&b"\xff\xfe"[..], little.as_slice()].concat(),
            [&b"\xfe\xff"[..], big.as_slice()].concat(),
            little,
            big,
        ] {
            assert_eq!(decode_text(bytes).as_deref(), Some(text));
        }
        assert_eq!(decode_text(b"name = \xe9".to_vec()), None);
        assert_eq!(decode_text(b"\xff\xfen".to_vec()), None);
    }

    #[test]
    fn problems_have_line_numbers() {
        let lines = |name: &str, text: &str| -> Vec<u32> {
            let found =
                parse_tree(Path::new(name), text).and_then(|root| job_file::parse_job_file(&root));
            let problems = found.expect_err(name);
            problems.iter().map(|problem| problem.line).collect()
        };
        let toml =
            "nam = \"x\"\n\n[source]\nurl = 5\n[target]\nurl = \"sqlite:/b\"\nmode = \"no\"\n";
        assert_eq!(lines("a.toml", toml), [1, 1, 4, 7]);
        let yaml = "nam: x\n\nsource:\n  url: 5\ntarget:\n  url: sqlite:/b\n  mode: 'no'\n";
        assert_eq!(lines("a.yaml", yaml), [1, 1, 4, 7]);
        assert_eq!(lines("a.toml", "a = \n\nb = = 2\n"), [1, 3]);
        assert_eq!(lines("a.yaml", "name: x\nname: y\n"), [2]);
        assert_eq!(lines("a.json", "{\"a\": 1,\n oops}"), [2]);
    }

    const INVALID_RULES: &str = r#"name = "shop"
accept = [
  "zero-date:orders.*",
  "zer-date:a.b",
  "zero-date:orders",
  5,
]
casts = [
  { from = "tinyint(1)*", to = "boolean" },
  { from = "[", too = "x" },
]
large_objects = "yes"
schema_map = { sales = "shop", other = 1 }
[source]
url = "sqlite:/a.db"
[target]
url = "sqlite:/b.db"

[[table]]
name = "a"
filter = 5
[[table.column]]
rename = "x"
[[table.column]]
name = "y"
drop = true
trim = "botth"
[[table.column]]
name = "y2"
drop = true
trim = "both"
[[table.column]]
name = "z"
mask = { hash = { salt = "pepper-canary" } }
[[table.column]]
name = "z"
mask = {}
[[table.column]]
name = "w"
mask = { redact = "x", hash = { salt = { env = "S" } } }
null_if = "x"
[[table.computed]]
name = "c"
typ = "int"
[[table]]
name = "a"
"#;

    const EXPECTED_RULE_PROBLEMS: &str = r#"4: accept unknown loss code "zer-date"; did you mean zero-date? valid codes: zero-date, date-range, nul-in-text, not-a-number, number-range, negative-zero, storage-class, text-length, not-a-member, invalid-text, type-cast, row-identity, invalid-value, utf8-in-latin1, omitted-rows, omitted-protection, omitted-integrity, changed-results, unknown-effect, generated-values, reverse-rounding
5: accept a column is required: use zero-date:TABLE.COLUMN (both may be patterns) or zero-date:* for all columns
6: accept is a number, but must be a quoted string
10: casts[2].from is not a pattern: unclosed character class; missing ']'
10: casts[2].to is missing
10: casts[2].too is not a known key; did you mean `to`?
12: large_objects is a string, but must be true or false
13: schema_map.other is a number, but must be a schema name
21: table[1].filter is a number, but must be a string
22: table[1].column[1].name is missing
27: table[1].column[2].trim cannot be "botth"; did you mean "both"?
30: table[1].column[3].drop cannot be combined with rename, cast, trim, null_if or mask
34: table[1].column[4].mask.hash.salt must be a reference that the worker resolves: { file = "/path" } or { env = "NAME" }
36: table[1].column[5].name column "z" has more than one rule
37: table[1].column[5].mask needs exactly one of `hash` and `redact`
40: table[1].column[6].mask needs exactly one of `hash` and `redact`
41: table[1].column[6].null_if is a string, but must be a list of strings
42: table[1].computed[1].expression is missing
42: table[1].computed[1].type is missing
44: table[1].computed[1].typ is not a known key; did you mean `type`?
46: table[2].name "a" already has a rule on line 19"#;

    #[test]
    fn all_rule_problems_are_reported_together() {
        let found = parse_tree(Path::new("a.toml"), INVALID_RULES)
            .and_then(|root| job_file::parse_job_file(&root));
        let problems = found.expect_err("many problems");
        let lines: Vec<String> = problems
            .iter()
            .map(|p| format!("{}: {} {}", p.line, p.path, p.message))
            .collect();
        assert_eq!(lines.join("\n"), EXPECTED_RULE_PROBLEMS);
    }

    const RULES_TOML: &str = r#"name = "shop"
accept = ["zero-date:orders.*", "nul-in-text:*"]
casts = [{ from = "tinyint(1)*", to = "boolean" }]
schema_map = { sales = "shop" }
large_objects = true
[source]
url = "sqlite:/a.db"
[target]
url = "sqlite:/b.db"
[[table]]
name = "users"
rename = "people"
filter = "id > 5"
[[table.column]]
name = "mail"
rename = "email"
trim = "both"
null_if = ["", "n/a"]
mask = { hash = { salt = { file = "/run/salt" } } }
[[table.column]]
name = "phone"
mask = { redact = "hidden" }
cast = "varchar(20)"
[[table.column]]
name = "note"
drop = true
[[table.computed]]
name = "domain"
type = "text"
expression = "mail.split('@')[1]"
"#;

    const RULES_YAML: &str = r#"name: shop
accept: ["zero-date:orders.*", "nul-in-text:*"]
casts:
  - { from: "tinyint(1)*", to: boolean }
schema_map: { sales: shop }
large_objects: true
source: { url: "sqlite:/a.db" }
target: { url: "sqlite:/b.db" }
table:
  - name: users
    rename: people
    filter: id > 5
    column:
      - name: mail
        rename: email
        trim: both
        null_if: ["", n/a]
        mask: { hash: { salt: { file: /run/salt } } }
      - { name: phone, mask: { redact: hidden }, cast: varchar(20) }
      - { name: note, drop: true }
    computed:
      - name: domain
        type: text
        expression: mail.split('@')[1]
"#;

    #[test]
    fn rules_are_equal_in_toml_yaml_and_json() {
        let read = |name: &str, text: &str| {
            let root = parse_tree(Path::new(name), text).expect(name);
            job_file::parse_job_file(&root).expect(name)
        };
        let spec = read("a.toml", RULES_TOML);
        assert_eq!(spec.rules.len(), 1);
        assert_eq!(spec.rules[0].columns.len(), 3);
        assert_eq!(spec.accept.len(), 2);
        assert!(spec.large_objects);
        assert_eq!(read("a.yaml", RULES_YAML), spec);
        let json = serde_json::json!({
            "name": "shop",
            "accept": ["zero-date:orders.*", "nul-in-text:*"],
            "casts": [{"from": "tinyint(1)*", "to": "boolean"}],
            "schema_map": {"sales": "shop"},
            "large_objects": true,
            "source": {"url": "sqlite:/a.db"},
            "target": {"url": "sqlite:/b.db"},
            "table": [{
                "name": "users", "rename": "people", "filter": "id > 5",
                "column": [
                    {"name": "mail", "rename": "email", "trim": "both", "null_if": ["", "n/a"],
                     "mask": {"hash": {"salt": {"file": "/run/salt"}}}},
                    {"name": "phone", "mask": {"redact": "hidden"}, "cast": "varchar(20)"},
                    {"name": "note", "drop": true},
                ],
                "computed": [{"name": "domain", "type": "text",
                              "expression": "mail.split('@')[1]"}],
            }],
        });
        assert_eq!(read("a.json", &json.to_string()), spec);
    }

    #[test]
    fn a_no_break_space_is_reported_on_its_line() {
        let text = "name = 'a'\nversion\u{a0}= 1\n";
        let problems = explain_unusual_spaces(from_toml(text).unwrap_err(), text);
        assert_eq!(problems[0].line, 2);
        assert!(problems[0].message.contains("U+00A0"));
    }
}
