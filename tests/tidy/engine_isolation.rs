//! Checks that engine-specific code stays in each engine's own folders. Other code may not name an
//! engine or match its native types and keywords.

use crate::{assert_no_findings, code_lines, root, rust_sources};

/// The folders that have one subfolder per engine.
const ENGINE_FOLDERS: [&str; 2] = ["common/src/engine/", "worker/connectors/"];

#[test]
fn engine_specific_code_stays_in_engine_folders() {
    let mut found = Vec::new();
    for (path, text) in rust_sources() {
        let code_dirs = [
            "cli/",
            "drill/",
            "common/src/",
            "control/src/",
            "coordinator/src/",
            "worker/",
        ];
        let is_test = path.contains("/tests") || path.ends_with("tests.rs");
        if !code_dirs.iter().any(|prefix| path.starts_with(prefix))
            || is_test
            || may_name_engines(&path)
        {
            continue;
        }
        let code = text.split("mod tests {").next();
        let code = code.unwrap_or_default();
        for ((number, line), raw_line) in code_lines(code).zip(code.lines()) {
            if let Some(why) =
                find_engine_reference(&line).or_else(|| find_engine_keyword(raw_line))
            {
                found.push(format!("{path}:{number}: {why}: ask `common::engine`"));
            }
        }
    }
    assert_no_findings(&found);
}

/// Returns true for the three files that list all engines and for files in an engine's own two
/// folders.
fn may_name_engines(path: &str) -> bool {
    let own = |folder: &str| {
        let (name, _) = path.strip_prefix(folder)?.split_once('/')?;
        let has = |parent: &str| root().join(parent).join(name).is_dir();
        Some(ENGINE_FOLDERS.into_iter().all(has))
    };
    let lists = [
        "common/src/schema/mod.rs",
        "common/src/engine/mod.rs",
        "worker/src/connector.rs",
    ];
    lists.contains(&path)
        || ENGINE_FOLDERS
            .into_iter()
            .any(|folder| own(folder) == Some(true))
}

fn find_engine_reference(line: &str) -> Option<&'static str> {
    let mut after = line.split("Engine::").skip(1);
    let is_variant = |rest: &str| rest.starts_with(char::is_uppercase) && !rest.starts_with("ALL");
    if after.any(is_variant) {
        return Some("names an engine");
    }
    let patterns = [
        "== \"",
        "contains(\"",
        "starts_with(\"",
        "ends_with(\"",
        "ignore_ascii_case(\"",
    ];
    let natives = ["native_type", "native_ddl", "native_options"];
    let is_native = natives.iter().any(|native| line.contains(native));
    let compares = is_native && patterns.iter().any(|pattern| line.contains(pattern));
    compares.then_some("compares native type names or DDL")
}

/// Detects engine-specific keywords, including those in string literals, which [`code_lines`]
/// removes.
fn find_engine_keyword(line: &str) -> Option<&'static str> {
    let words = [
        "citext",
        "jsonb",
        "bytea",
        "longtext",
        "nocase",
        "AUTO_INCREMENT",
        "FULLTEXT",
        "SPATIAL",
    ];
    let code = line.split("//").next().unwrap_or_default();
    let found = words.iter().any(|word| code.contains(word));
    found.then_some("uses an engine-specific keyword")
}

#[test]
fn engine_scanner_detects_references_and_keywords() {
    let own = "worker/connectors/sqlite/src/ddl/schema_tasks.rs";
    assert!(
        may_name_engines(own)
            && !may_name_engines(
                "worker/connectors/base/src/shared/recovery/table_creation_lock.rs"
            )
    );
    assert!(find_engine_reference("engine == Engine::Mysql").is_some());
    assert!(find_engine_reference("Engine::ALL.map(Engine::title)").is_none());
    assert!(find_engine_reference("if one.native_type.contains(\"\")").is_some());
    assert!(find_engine_keyword("native.ends_with(\"citext\")").is_some());
    assert!(find_engine_keyword("a(); // citext").is_none());
}
