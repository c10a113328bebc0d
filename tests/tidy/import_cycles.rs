//! Forbids import cycles among the modules of `common`, `control`, `store`, `cli` and each connector. Cargo
//! forbids them between the connectors and the worker.
//!
//! A module and its submodules may import each other. Therefore one search ignores imports from
//! parent to child, and another ignores those from child to parent. A re-exported name counts as an
//! import of both the re-exporting and the defining module. Methods and glob imports are not
//! tracked.

use std::collections::{BTreeMap, BTreeSet};

use crate::{assert_no_findings, code_lines, contains_word, rust_sources};

/// Source code, keyed by module path.
type ModuleSources = BTreeMap<String, String>;
/// The modules that each module imports, by module path.
type ImportGraph = BTreeMap<String, BTreeSet<String>>;

#[test]
fn modules_have_no_import_cycles() {
    let mut found = Vec::new();
    let connectors = ["base", "mysql", "postgres", "sqlite", "archive"];
    let connectors = connectors.map(|name| format!("worker/connectors/{name}/src/"));
    for root in connectors.iter().map(String::as_str).chain([
        "cli/src/",
        "common/src/",
        "control/src/",
        "store/src/",
    ]) {
        let cycles = find_cycles(&import_graph(&module_sources(root)));
        found.extend(cycles.iter().map(|cycle| format!("{root}: {cycle}")));
    }
    assert_no_findings(&found);
}

fn is_submodule(module: &str, parent: &str) -> bool {
    module
        .strip_prefix(parent)
        .is_some_and(|rest| rest.starts_with("::"))
}

fn find_cycles(imports: &ImportGraph) -> BTreeSet<String> {
    let (mut up, mut down) = (imports.clone(), imports.clone());
    for (name, others) in &mut up {
        others.retain(|other| !is_submodule(other, name));
    }
    for (name, others) in &mut down {
        others.retain(|other| !is_submodule(name, other));
    }
    cyclic_modules(up)
        .into_iter()
        .chain(cyclic_modules(down))
        .collect()
}

fn module_sources(root: &str) -> ModuleSources {
    let module = |path: &str| {
        let file = path.strip_prefix(root)?.strip_suffix(".rs")?;
        let is_test = file.contains("tests") || file.ends_with("_test");
        let name = file.strip_suffix("/mod").unwrap_or(file);
        let name = format!("crate/{name}").replace("crate/lib", "crate");
        (!is_test).then(|| name.replace('/', "::"))
    };
    let files = rust_sources().into_iter();
    let files = files.filter_map(|(path, text)| Some((module(&path)?, production_code(&text))));
    files.collect()
}

/// Returns a file's code without comments, strings and unit tests. In inline modules, `super` is
/// rewritten to refer to the file's own module.
fn production_code(text: &str) -> String {
    let own = text.split("mod tests {").next().unwrap_or_default();
    // Visibility does not affect imports.
    let own = &own
        .replace("pub(crate) ", "pub ")
        .replace("pub(super) ", "pub ");
    let (mut code, mut is_within) = (String::new(), false);
    for (_, line) in code_lines(own) {
        let opens = line.trim_start_matches("pub ").starts_with("mod ") && line.ends_with('{');
        is_within = opens || (is_within && line != "}");
        if is_within {
            code += &line
                .replace("super::", "self::")
                .replace("::self::", "::super::");
        } else {
            code += &line;
        }
        code.push('\n');
    }
    code
}

/// Returns true for `mod x;`, which is not a use of a function that is also named `x`.
fn is_mod_declaration(statement: &str) -> bool {
    statement.trim_start_matches("pub ").starts_with("mod ") && !statement.contains('{')
}

fn import_graph(files: &ModuleSources) -> ImportGraph {
    let places = |name: &str, code: &str| -> Vec<(String, String)> {
        let paths = extract_paths(code).into_iter();
        paths
            .filter_map(|path| resolve_path(name, &path, files))
            .collect()
    };
    // Collect the origin of each imported name, and the names that each module uses itself.
    let (mut origins, mut used) = (BTreeMap::new(), Vec::new());
    for (name, code) in files {
        let statements = || code.split_inclusive(';').map(str::trim_start);
        let is_handed_on = |statement: &&str| statement.starts_with("pub use ");
        let is_own = |text: &&str| !is_handed_on(text) && !is_mod_declaration(text);
        let own: Vec<&str> = statements().filter(is_own).collect();
        let own = own.join("\n");
        used.extend(places(name, &own).into_iter().map(|item| (name, item)));
        for statement in statements().filter(|text| is_handed_on(text) || text.starts_with("use "))
        {
            for (module, word) in places(name, statement) {
                if is_handed_on(&statement) && contains_word(&own, &word) {
                    used.push((name, (module.clone(), word.clone())));
                }
                if !word.is_empty() && word != "self" {
                    origins.insert((name.clone(), word), module);
                }
            }
        }
    }
    let mut found = ImportGraph::new();
    for (name, (mut module, word)) in used {
        let others = found.entry(name.clone()).or_default();
        others.insert(module.clone());
        let mut visited = BTreeSet::from([module.clone()]);
        while let Some(origin) = origins.get(&(module.clone(), word.clone()))
            && visited.insert(origin.clone())
        {
            module.clone_from(origin);
            others.insert(module.clone());
        }
        others.remove(name);
    }
    found
}

/// Returns all paths in the code, expanding grouped imports such as `use a::{b, c}`.
fn extract_paths(code: &str) -> Vec<String> {
    let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    let mut found: Vec<String> = code
        .split(|c: char| !is_path(c))
        .filter(|path| path.contains("::") && !path.ends_with("::"))
        .map(str::to_owned)
        .collect();
    for statement in code.split(';') {
        let import = statement.rsplit_once("use ").map(|(_, import)| import);
        let Some((prefix, inner)) = import.and_then(|import| import.split_once('{')) else {
            continue;
        };
        let names = inner
            .split(',')
            .map(|name| name.trim_matches(|c: char| !is_path(c)))
            .filter(|name| !name.is_empty());
        found.extend(names.map(|name| format!("{prefix}{name}")));
    }
    found
}

/// Resolves a path used in module `from` to a module and an item name. The name is empty if the
/// path denotes the module itself.
fn resolve_path(from: &str, path: &str, files: &ModuleSources) -> Option<(String, String)> {
    let mut parts = path.split("::").peekable();
    let mut segments: Vec<&str> = match *parts.peek()? {
        "crate" => Vec::from_iter(files.contains_key("crate").then_some("crate")),
        "super" | "self" => from.split("::").collect(),
        part if files.contains_key(&format!("{from}::{part}")) => from.split("::").collect(),
        _ => return None,
    };
    parts.next_if(|first| ["crate", "self"].contains(first));
    while parts.next_if_eq(&"super").is_some() {
        segments.pop();
    }
    segments.extend(parts);
    let mut word = "";
    while !files.contains_key(&segments.join("::")) {
        word = segments.pop()?;
    }
    Some((segments.join("::"), word.to_owned()))
}

/// Describes the modules that remain after repeatedly removing those without imports or without
/// importers.
fn cyclic_modules(mut imports: ImportGraph) -> Vec<String> {
    loop {
        let before = imports.len();
        let names: BTreeSet<String> = imports.keys().cloned().collect();
        let imported: BTreeSet<String> = imports.values().flatten().cloned().collect();
        imports.retain(|name, others| {
            others.retain(|other| names.contains(other));
            !others.is_empty() && imported.contains(name)
        });
        if imports.len() == before {
            break;
        }
    }
    let findings = imports.into_iter().map(|(name, others)| {
        let others: Vec<String> = others.into_iter().collect();
        format!("{name} is in an import cycle with {}", others.join(", "))
    });
    findings.collect()
}

#[test]
fn import_scanner_resolves_paths_and_finds_cycles() {
    let files = ["a", "a::b", "c"].map(|name| (name.to_owned(), String::new()));
    let files = BTreeMap::from(files);
    let leads = |path: &str| resolve_path("a::b", path, &files).map(|(module, _)| module);
    assert_eq!(leads("crate::c::X").as_deref(), Some("c"));
    assert_eq!(leads("super::X").as_deref(), Some("a"));
    assert_eq!(leads("super::super::c").as_deref(), Some("c"));
    assert_eq!(leads("std::fmt"), None);
    let named = extract_paths("use crate::{\n    a,\n    c::X,\n};\nfn f() -> crate::c::Y {}");
    for path in ["crate::a", "crate::c::X", "crate::c::Y"] {
        assert!(named.contains(&path.to_owned()), "{named:?}");
    }
    let import = |one: &str, other: &str| (one.to_owned(), BTreeSet::from([other.to_owned()]));
    let round = [import("a", "b"), import("b", "c"), import("c", "b")];
    assert_eq!(cyclic_modules(ImportGraph::from(round)).len(), 2);
}

#[test]
fn cycles_are_detected_through_submodules_and_reexports() {
    let count = |parent: &str, child: &str, other: &str| {
        let files = [("a", parent), ("a::b", child), ("c", other)];
        let files = files.map(|(name, text)| (name.to_owned(), production_code(text)));
        find_cycles(&import_graph(&ModuleSources::from(files))).len()
    };
    let (reexport, uses) = ("pub use self::b::B;", "pub use self::b::B;\nstruct A(B);");
    assert_eq!(count(uses, "use super::A;", ""), 0);
    assert_eq!(count(uses, "use crate::c::C;", "use crate::a::A;"), 3);
    assert_eq!(count(reexport, "use crate::c::C;", "use crate::a::A;"), 0);
    assert_eq!(count(reexport, "use crate::c::C;", "use crate::a::B;"), 2);
    assert_eq!(
        count(
            "pub use self::b::B;\nuse crate::c::C;",
            "",
            "use crate::a::B;"
        ),
        2
    );
    let within = "mod old {\n    use super::B;\n}";
    assert_eq!(count("use crate::c::C;", within, "use crate::a::b::B;"), 0);
}
