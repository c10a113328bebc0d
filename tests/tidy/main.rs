//! Source tree lints that enforce the style and architecture rules: size limits, layering,
//! forbidden identifiers and unused declarations. The checks are textual and rely on rustfmt's
//! layout.

mod engine_isolation;
mod frozen_crate;
mod import_cycles;
mod layout;
mod prose;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use test_support::fault_points::Fault;

/// Maximum length of a file, excluding the unit tests at its end.
const FILE_LINES_MAX: usize = 800;
const FUNCTION_LINES_MAX: usize = 70;

/// A layering rule: identifiers that are forbidden under certain paths, with exceptions.
struct LayerRule {
    within: &'static [&'static str],
    except: &'static [&'static str],
    forbidden: &'static [&'static str],
    reason: &'static str,
}

const LAYER_RULES: &[LayerRule] = &[
    LayerRule {
        within: &[""],
        except: &[],
        forbidden: &["|it", "it|"],
        reason: "name a closure's argument for what it is",
    },
    LayerRule {
        within: &["common/src/", "control/src/", "store/src/"],
        except: &[],
        forbidden: &[
            "tokio",
            "tonic",
            "sqlx",
            "openraft",
            "mysql_async",
            "redb",
            "axum",
            "tracing",
            "SystemTime",
            "Instant",
            "rand",
            "HashMap",
            "HashSet",
            "std::fs",
            "std::env",
            "std::net",
            "std::process",
            "std::thread",
        ],
        reason: "the core is pure: no runtime, driver, clock, randomness, unordered map or I/O",
    },
    LayerRule {
        within: &[
            "cli/",
            "drill/",
            "common/",
            "control/",
            "store/",
            "proto/",
            "coordinator/",
            "worker/",
            "tests/",
        ],
        except: &["coordinator/src/raft/", "tests/tidy/main.rs"],
        forbidden: &["openraft"],
        reason: "openraft may be used only in coordinator/src/raft",
    },
    LayerRule {
        within: &[
            "cli/",
            "drill/",
            "common/",
            "control/",
            "store/",
            "proto/",
            "coordinator/",
            "worker/",
        ],
        except: &["worker/connectors/", "worker/tests/"],
        forbidden: &["sqlx", "mysql_async"],
        reason: "database drivers may be used only in connectors and tests",
    },
    LayerRule {
        within: &[
            "cli/",
            "drill/",
            "common/",
            "control/",
            "store/",
            "coordinator/",
            "worker/",
        ],
        except: &[],
        forbidden: &["prost"],
        reason: "prost types may be used only in proto/",
    },
    LayerRule {
        within: &["coordinator/"],
        except: &[],
        forbidden: &["worker::", "sterna_worker"],
        reason: "coordinator and worker must not depend on each other",
    },
    LayerRule {
        within: &["worker/"],
        except: &[],
        forbidden: &["coordinator::", "sterna_coordinator"],
        reason: "coordinator and worker must not depend on each other",
    },
    LayerRule {
        within: &[
            "cli/",
            "drill/",
            "common/src/",
            "control/src/",
            "store/src/",
            "coordinator/src/",
            "worker/src/",
            "worker/connectors/",
        ],
        except: &[],
        forbidden: &[
            "unbounded_channel",
            "src_url",
            "dst",
            "dst_url",
            "worker_node",
        ],
        reason: "use bounded channels, and the terms source, target and worker",
    },
    LayerRule {
        within: &["tests/"],
        except: &[
            "tests/support/src/wait.rs",
            "tests/fake_coordinator/",
            "tests/support/src/network/fault_proxy.rs",
            "tests/support/src/servers/postgres.rs",
            "tests/tidy/main.rs",
        ],
        forbidden: &["sleep"],
        reason: "tests must poll for a condition with a deadline instead of sleeping",
    },
    LayerRule {
        within: &[
            "cli/",
            "drill/",
            "common/",
            "control/",
            "store/",
            "proto/",
            "coordinator/",
            "worker/",
            "tests/",
        ],
        except: &["tests/tidy/main.rs"],
        forbidden: &[
            "todo!",
            "unimplemented!",
            "dbg!",
            "FIXME",
            "XXX",
            "#[ignore",
        ],
        reason: "unfinished code and ignored tests must not be committed",
    },
];

#[test]
fn files_and_functions_are_within_length_limits() {
    let mut found = Vec::new();
    for (path, text) in rust_sources() {
        let lines: Vec<&str> = text.lines().collect();
        let code = lines
            .iter()
            .take_while(|line| !line.ends_with("mod tests {"));
        let length = code.count();
        if length > FILE_LINES_MAX {
            found.push(format!("{path}: {length} lines"));
        }
        for (name, length) in function_lengths(&lines) {
            if length > FUNCTION_LINES_MAX {
                found.push(format!("{path}: fn {name} has {length} lines"));
            }
        }
    }
    assert_no_findings(&found);
}

/// Returns the name and line count of every function. Relies on rustfmt aligning the closing brace
/// with the start of the signature.
fn function_lengths<'a>(lines: &[&'a str]) -> Vec<(&'a str, usize)> {
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let indent = line.len() - line.trim_start().len();
        let Some((before, after)) = line.trim_start().split_once("fn ") else {
            continue;
        };
        let words = ["pub", "async", "const", "pub(crate)", "pub(super)"];
        if !before.split_whitespace().all(|word| words.contains(&word)) {
            continue;
        }
        let close = format!("{}}}", " ".repeat(indent));
        let body = lines[at..].iter().position(|line| *line == close);
        // A multi-line trait method declaration ends with `) -> X;` and has no body.
        let rest = lines[at + 1..].iter().take(body.unwrap_or(0));
        let declared = { rest }.any(|l| {
            let outer = l.len() - l.trim_start().len() == indent;
            outer && l.trim_start().starts_with(')') && l.ends_with(';')
        });
        let one_line = line.ends_with('}') || line.ends_with(';') || declared;
        if let (Some(body), false) = (body, one_line) {
            let name = after.split(['(', '<']).next().unwrap_or(after);
            found.push((name, body + 1));
        }
    }
    found
}

#[test]
fn every_file_has_a_module_header() {
    let bare = rust_sources()
        .into_iter()
        .filter(|(_, text)| !text.starts_with("//!"));
    let found: Vec<String> = bare.map(|(path, _)| path).collect();
    assert_no_findings(&found);
}

#[test]
fn layers_use_no_forbidden_identifiers() {
    let mut found = Vec::new();
    for (path, text) in rust_sources() {
        for layer in LAYER_RULES {
            let covers = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
            if !covers(layer.within) || covers(layer.except) {
                continue;
            }
            if !layer.forbidden.iter().any(|word| text.contains(*word)) {
                continue;
            }
            for (number, line) in code_lines(&text) {
                for word in layer.forbidden {
                    if contains_word(&line, word) {
                        found.push(format!("{path}:{number}: `{word}`: {}", layer.reason));
                    }
                }
            }
        }
    }
    assert_no_findings(&found);
}

/// The crates that the end-to-end tests and their harness must not depend on.
const PRODUCT_CRATES: &[&str] = &[
    "common",
    "control",
    "proto",
    "coordinator",
    "worker",
    "connector-base",
];

#[test]
fn manifests_have_no_forbidden_dependencies() {
    let forbidden = [
        (
            "common",
            &[
                "tokio",
                "tonic",
                "sqlx",
                "mysql_async",
                "openraft",
                "rand",
                "proto",
            ][..],
        ),
        ("proto", &["coordinator", "worker", "sqlx", "openraft"]),
        (
            "coordinator",
            &["worker", "sqlx", "mysql_async", "url", "secrecy"],
        ),
        ("tests", PRODUCT_CRATES),
        ("tests/support", PRODUCT_CRATES),
        (
            "worker",
            &["coordinator", "control", "openraft", "redb", "axum"],
        ),
    ];
    let mut found = Vec::new();
    for (name, crates) in forbidden {
        let manifest = read(&root().join(name).join("Cargo.toml"));
        let dependencies = manifest.split("[dependencies]").nth(1).unwrap_or("");
        let dependencies = dependencies.split("\n[").next().unwrap_or("");
        for line in dependencies.lines() {
            let key = line.split(['.', ' ', '=']).next().unwrap_or("");
            if crates.contains(&key) {
                found.push(format!("{name}/Cargo.toml depends on {key}"));
            }
        }
    }
    assert_no_findings(&found);
}

#[test]
fn all_fault_points_error_codes_and_metrics_are_used() {
    let mut found = Vec::new();
    let all = rust_sources();
    let uses = |name: &str, own: &str| {
        let mut files = all.iter();
        files.any(|(path, text)| {
            path != own && !path.starts_with("tests/") && contains_word(text, name)
        })
    };
    for fault in Fault::ALL {
        let name = format!("Fault::{fault:?}");
        if !uses(&name, "common/src/base/fault_injection.rs") {
            found.push(format!(
                "{name} ({fault}) is a fault point that no code uses"
            ));
        }
    }
    for [variant, code, _] in declared_error_codes() {
        let name = format!("Code::{variant}");
        if !uses(&name, "common/src/base/error_code.rs") {
            found.push(format!("error {name} ({code}) is never raised"));
        }
    }
    for (path, variants) in declared_metrics() {
        for variant in variants {
            if !uses(&format!("Metric::{variant}"), &path) {
                found.push(format!("{path}: Metric::{variant} is never recorded"));
            }
        }
    }
    assert_no_findings(&found);
}

/// Returns the variant, code and title of every error code.
fn declared_error_codes() -> Vec<[String; 3]> {
    let text = read(&root().join("common/src/base/error_code.rs"));
    let codes = Vec::from_iter(text.match_indices(" = \"ST").map(|(at, _)| {
        let variant = text[..at].rsplit(' ').next();
        let mut literals = text[at..].split('"').skip(1).step_by(2);
        [variant, literals.next(), literals.next()].map(|part| part.expect("a code").to_owned())
    }));
    assert!(codes.len() > 30, "the error codes were not found");
    codes
}

/// Returns the variants of each `Metric` enum, keyed by file path.
fn declared_metrics() -> BTreeMap<String, Vec<String>> {
    let mut found = BTreeMap::new();
    for (path, text) in rust_sources() {
        if path.starts_with("tests/") || !text.contains("enum Metric") {
            continue;
        }
        let variants = text.split_once("enum Metric").map_or("", |(_, rest)| rest);
        let variants = variants.split_once('}').map_or("", |(body, _)| body);
        let names = variants.lines().filter_map(|line| {
            let name = line.trim().trim_end_matches(',');
            let is_name = name.chars().all(char::is_alphanumeric) && !name.is_empty();
            is_name.then(|| name.to_owned())
        });
        found.insert(path, names.collect());
    }
    found
}

/// A name that matches no test would silently lengthen the default run.
#[test]
fn tests_listed_as_exhaustive_exist() {
    let sources = rust_sources();
    let exists = |test: &str| {
        let (module, name) = test.rsplit_once("::").unwrap_or(("main", test));
        let module = module.replace("::", "/");
        let files = [format!("/{module}.rs"), format!("/{module}/mod.rs")];
        sources.iter().any(|(path, text)| {
            files.iter().any(|file| path.ends_with(file)) && contains_word(text, name)
        })
    };
    let found: Vec<String> = read(&root().join("tests/full_only.txt"))
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#') && !exists(line))
        .map(str::to_owned)
        .collect();
    assert_no_findings(&found);
}

#[test]
fn every_error_code_has_a_manual_page() {
    let mut found = Vec::new();
    for [_, code, title] in declared_error_codes() {
        let page = root().join(format!("docs/errors/{code}.md"));
        if !read(&page).contains(&title) {
            found.push(format!("docs/errors/{code}.md is missing or outdated"));
        }
    }
    assert_no_findings(&found);
}

/// A reference is a file (`path`), a pattern (`path*`) or a function in a file (`path::name`).
#[test]
fn guarantees_refer_to_existing_tests() {
    let text = read(&root().join("docs/guarantees.md"));
    let all = text_files();
    let mut found = Vec::new();
    for name in text.split('`').skip(1).step_by(2) {
        let (file, function) = name.split_once("::").unwrap_or((name, ""));
        let extensions = [".rs", ".txt", ".mutation"];
        if !file.contains('/') || !extensions.iter().any(|end| file.ends_with(end)) {
            continue;
        }
        let (start, end) = file.split_once('*').unwrap_or((file, file));
        let signature = format!("fn {function}");
        let exists = { all.iter() }
            .filter(|(path, _)| path.starts_with(start) && path.ends_with(end))
            .any(|(_, text)| function.is_empty() || contains_word(text, &signature));
        if !exists {
            found.push(format!(
                "docs/guarantees.md names {name}, which isn't there"
            ));
        }
    }
    assert_no_findings(&found);
}

/// A mutation whose text no longer occurs in the code tests nothing, which would otherwise be
/// discovered only by a mutation run.
#[test]
fn every_mutation_refers_to_existing_code_and_tests() {
    let all = text_files();
    let mut found = Vec::new();
    let files = { all.iter() }.filter(|(path, _)| path.ends_with(".mutation"));
    for (path, text) in files {
        let mut file = "";
        for line in text.lines() {
            let (kind, rest) = line.split_once(' ').unwrap_or((line, ""));
            match kind {
                "in:" => file = rest,
                "-" | "*" => {
                    let count = all.get(file).map_or(0, |text| text.matches(rest).count());
                    if count == 0 || (kind == "-" && count > 1) {
                        found.push(format!("{path}: {file} has {count} times: {rest}"));
                    }
                }
                "noticed" => {
                    let last = rest.rsplit("::").next().unwrap_or_default();
                    let test = format!("fn {last}");
                    if !last.is_empty() && !all.values().any(|text| contains_word(text, &test)) {
                        found.push(format!("{path}: test {rest} does not exist"));
                    }
                }
                _ => {}
            }
        }
        if !text.contains("noticed by: ") || !text.starts_with("what: ") {
            found.push(format!(
                "{path} must start with `what: ` and have a `noticed by: ` line"
            ));
        }
    }
    assert_no_findings(&found);
}

#[test]
fn no_file_contains_developer_machine_paths() {
    let patterns = [
        concat!("/wo", "rk/"),
        concat!("../sha", "red"),
        concat!(".libr", "ary/"),
        "/root/",
    ];
    let mut found = Vec::new();
    for (path, text) in text_files() {
        for (number, line) in text.lines().enumerate() {
            if let Some(pattern) = patterns.iter().find(|pattern| line.contains(**pattern)) {
                found.push(format!("{path}:{}: {pattern}", number + 1));
            }
        }
    }
    found.retain(|line| !line.starts_with("tests/tidy/main.rs"));
    assert_no_findings(&found);
}

#[test]
fn source_scanner_finds_functions_and_identifiers() {
    let lines: Vec<&str> = "fn a() {\n    x\n}\nfn d(\n    x: u8,\n) -> u8;\n    async fn b(\n        c: d,\n    ) {\n    }"
        .lines()
        .collect();
    assert_eq!(function_lengths(&lines), [("a", 3), ("b", 4)]);
    assert!(contains_word("use tokio::x;", "tokio") && contains_word("tokio::Instant", "Instant"));
    assert!(!contains_word("let operand = 1;", "rand") && !contains_word("brand", "rand"));
    let code: Vec<String> = code_lines("a // tokio\n/// tokio\nlet b = \"tokio\";")
        .map(|(_, line)| line)
        .collect();
    assert!(
        code.iter().all(|line| !contains_word(line, "tokio")),
        "{code:?}"
    );
    assert!(rust_sources().len() > 30, "the source tree was not found");
}

/// Returns true if `word` occurs in `line` and is not part of a longer identifier.
fn contains_word(line: &str, word: &str) -> bool {
    let part = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        let inside = word.starts_with(part) && before.is_some_and(part);
        let continues = word.ends_with(part) && after.is_some_and(part);
        !inside && !continues
    })
}

/// Returns the lines of `text` without comments and string contents, numbered from 1.
fn code_lines(text: &str) -> impl Iterator<Item = (usize, String)> {
    text.lines().enumerate().map(|(at, line)| {
        let without_strings: String = line.split('"').step_by(2).collect::<Vec<_>>().join("\"\"");
        let code = without_strings.split("//").next().unwrap_or("").to_owned();
        (at + 1, code)
    })
}

fn assert_no_findings(found: &[String]) {
    assert!(
        found.is_empty(),
        "{} found:\n{}",
        found.len(),
        found.join("\n")
    );
}

fn root() -> PathBuf {
    PathBuf::from(test_support::project_file(""))
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Returns the content of every Rust file in the project, keyed by relative path.
fn rust_sources() -> BTreeMap<String, String> {
    let mut all = text_files();
    all.retain(|path, _| path.ends_with(".rs"));
    all
}

/// Returns the content of every text file in the project, keyed by relative path. Build output,
/// state directories, `.git`, `Cargo.lock` and the frozen sources are skipped.
fn text_files() -> BTreeMap<String, String> {
    let mut all = text_files_in(root());
    all.retain(|path, _| !path.starts_with(frozen_crate::SOURCE_FOLDER));
    all
}

fn text_files_in(folder: PathBuf) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![folder];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).expect("readable").flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            let skipped = ["target", ".git", "Cargo.lock", "sterna-state"];
            if skipped.contains(&name.as_str()) {
                continue;
            }
            if path.is_dir() {
                dirs.push(path);
            } else if let Ok(text) = std::fs::read_to_string(&path) {
                let relative = path.strip_prefix(root()).unwrap_or(&path);
                found.insert(relative.display().to_string(), text);
            }
        }
    }
    found
}
