//! End-to-end tests of the command line. This file covers the demo, help, error explanations and
//! generated pages.

mod bad_input;
mod rerun;
mod resync;

use test_support::processes::sterna_command::{Sterna, TestDir};
use test_support::wait::secs;

/// Runs the README's first command, which starts a cluster, kills a worker and the leader, and
/// verifies the copy.
#[tokio::test(flavor = "multi_thread")]
async fn demo_survives_killed_processes_and_verifies() {
    let dir = TestDir::new();
    let running = Sterna::new(dir.path(), &["demo", "--rows", "150000"]).spawn();
    let finished = running.finish(secs(180)).await;
    finished.expect_ok();
    let output = format!("{}{}", finished.stdout, finished.stderr).to_lowercase();
    for word in ["kill -9 w", "leader", "retried", "source = target"] {
        assert!(
            output.contains(word),
            "the demo output lacks {word:?}: {finished}"
        );
    }
    let left = std::fs::read_dir(dir.path()).expect("readable").count();
    assert_eq!(
        left, 2,
        "only the captured stdout and stderr files may remain"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn completions_manual_and_version() {
    let dir = TestDir::new();
    for shell in ["bash", "zsh", "fish"] {
        let script = Sterna::new(dir.path(), &["completions", shell]).ok().await;
        assert!(script.stdout.contains("sterna"), "{shell}");
    }
    let manual = Sterna::new(dir.path(), &["man"]).ok().await;
    assert!(
        manual.stdout.contains(".TH sterna 1"),
        "{}",
        &manual.stdout[..200]
    );
    let version = Sterna::new(dir.path(), &["--version"]).ok().await;
    assert!(
        version.stdout.contains(env!("CARGO_PKG_VERSION")),
        "{version}"
    );
}

/// The systemd units use only commands and environment variables that exist.
#[tokio::test(flavor = "multi_thread")]
async fn systemd_units_match_the_cli() {
    let dir = TestDir::new();
    let units = test_support::project_file("deploy");
    for (unit, command) in [
        ("sterna-coordinator.service", "coordinator"),
        ("sterna-worker@.service", "worker"),
    ] {
        let text =
            std::fs::read_to_string(format!("{units}/{unit}")).expect("the unit file exists");
        let starts = format!("\nExecStart=/usr/local/bin/sterna {command}\n");
        assert!(text.contains(&starts), "{unit}");
        let help = Sterna::new(dir.path(), &[command, "--help"]).ok().await;
        let words = text.split(|c: char| !c.is_ascii_uppercase() && c != '_');
        for setting in words.filter(|word| word.starts_with("STERNA_")) {
            assert!(help.stdout.contains(setting), "{unit}: {setting}: {help}");
        }
    }
}

/// Help goes to stdout, so that `sterna clone --help | less` works.
#[tokio::test(flavor = "multi_thread")]
async fn help_is_written_to_stdout() {
    let dir = TestDir::new();
    for command in ["clone", "follow", "plan", "check", "verify", "repair"] {
        let help = Sterna::new(dir.path(), &[command, "--help"]).ok().await;
        assert!(
            help.stdout.contains("USER:PASSWORD@") || help.stdout.contains("Usage:"),
            "{help}"
        );
        assert_eq!(help.stderr, "", "{command}");
    }
}

/// The database files do not exist, so the errors must be reported before any database is opened.
#[tokio::test(flavor = "multi_thread")]
async fn verify_refuses_bad_input_before_it_reads() {
    let dir = TestDir::new();
    let urls = ["sqlite:no-such.db", "sqlite:nor-this.db"];
    for (options, expected) in [
        (vec!["--sample", "0%"], "between 0.1% and 100%"),
        (vec!["--sample", "half"], "between 0.1% and 100%"),
        (vec!["--rate", "fast"], "rows per second"),
        (vec!["--columns", "price"], "TABLE.COLUMN"),
        (vec!["-j", "shop"], "cannot be used with"),
        (vec!["--columns", "t.["], "is not a pattern"),
        (
            vec!["--follow"],
            "copy options cannot be used with `sterna verify`",
        ),
        (vec!["--plan", "no/such/folder/plan.json"], "plan.json"),
        (vec!["--html", "."], "is not a regular file"),
    ] {
        let mut line = vec!["verify", urls[0], urls[1]];
        line.extend(&options);
        let refused = Sterna::new(dir.path(), &line).run().await;
        assert_eq!(refused.code, 2, "{options:?}: {refused}");
        assert!(refused.stderr.contains(expected), "{options:?}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn check_verify_and_repair_have_usage_help() {
    let dir = TestDir::new();
    for (command, expected) in [
        ("check", "sterna check mysql://"),
        ("verify", "10 if there are differences"),
        ("repair", "--dry-run"),
    ] {
        let help = Sterna::new(dir.path(), &["help", command]).ok().await;
        assert!(help.stdout.contains(expected), "{help}");
    }
    // Nothing listens on port 1.
    let args = ["-C", "127.0.0.1:1", "verify", "-j", "shop"];
    let refused = Sterna::new(dir.path(), &args).run().await;
    assert_eq!(refused.code, 5, "{refused}");
}
