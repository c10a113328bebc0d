//! Properties of glob patterns.

use std::process::Command;

use common::base::glob_pattern::{Pattern, escape};
use common::base::shell_quoting::is_terminal_control;
use common::spec::job::{Endpoint, JobSpec};
use fastrand::Rng;
use test_support::data::fuzz::{awkward_name, for_each_seed, mutate, nested_braces, pick};

#[test]
fn an_escaped_name_matches_only_itself() {
    for_each_seed(|rng| {
        let (name, other) = (awkward_name(rng), awkward_name(rng));
        let text = escape(&name);
        let pattern = Pattern::parse(&text).expect("valid");
        for candidate in [
            &name,
            &other,
            &format!("{name}a"),
            &name.replace(['*', '?'], "a"),
        ] {
            assert_eq!(
                pattern.is_match(candidate),
                *candidate == name,
                "{text:?}, {candidate:?}"
            );
        }
    });
}

#[test]
fn braces_cannot_hide_their_depth() {
    assert!(Pattern::parse(&nested_braces(32)).is_ok());
    assert!(Pattern::parse(&nested_braces(33)).is_err());
    assert!(Pattern::stored(&nested_braces(33)).is_match("b"));
    for opening in ["{", "{[}]", "{\\}", "{[]}]", "{[!]}]", "{[\\]"] {
        let text = opening.repeat(50_000) + &"}".repeat(50_000);
        assert!(!Pattern::stored(&text).is_valid(), "{opening}");
    }
}

#[test]
fn mutated_patterns_compile_or_are_refused() {
    for_each_seed(|rng| {
        let deep = nested_braces(rng.usize(..300));
        let sample = pick(
            rng,
            &["order*", "{a,b{c,d}}.?", "[!a-z]\\*", "**/a/**", &deep],
        );
        let text = mutate(rng, sample, "{ } {a, , [ ] [! - \\ * ** / ? é");
        let (stored, name) = (Pattern::stored(&text), awkward_name(rng));
        let matches = stored.is_match(&name);
        match Pattern::parse(&text) {
            Ok(pattern) => assert!(stored.is_valid() && pattern.is_match(&name) == matches),
            Err(error) => assert!(error.to_string().len() < 1_000),
        }
    });
}

#[test]
fn a_suggested_command_selects_its_table_when_pasted_into_a_shell() {
    let spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
    for seed in 0..100 {
        let name = awkward_name(&mut Rng::with_seed(seed)).replace(',', "_");
        let command = spec.reload_command(&name);
        assert!(!command.contains(is_terminal_control), "{command:?}");
        let script = format!("sterna() {{ printf %s \"$5\"; }}; {command}");
        let output = Command::new("bash")
            .args(["-c", &script])
            .output()
            .expect("bash runs");
        let argument = String::from_utf8(output.stdout).expect("UTF-8");
        assert!(Pattern::stored(&argument).is_match(&name), "{command}");
    }
}
