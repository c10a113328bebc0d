//! Special characters in table names are not interpreted by the terminal, in patterns or in
//! suggested shell commands.

use std::process::Command;

use common::base::glob_pattern::Pattern;
use common::base::shell_quoting::is_terminal_control;
use common::spec::job::{Endpoint, JobSpec};
use fastrand::Rng;
use test_support::data::dataset::sqlite_exec;
use test_support::processes::sterna_command::{Sterna, TestDir};

use super::fuzz::awkward_name;
use crate::cutover::fixture::CutoverFixture;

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

#[tokio::test(flavor = "multi_thread")]
async fn awkward_names_are_printed_safely_and_survive_a_cutover() {
    let dir = TestDir::new();
    let [source, target] = ["a.db", "b.db"].map(|name| dir.file(name));
    for path in [&source, &target] {
        sqlite_exec(path, "PRAGMA journal_mode = WAL").await;
    }
    for name in ["red\u{1b}[31m", "App\\Order"] {
        sqlite_exec(
            &source,
            &format!("CREATE TABLE \"{name}\" (id integer PRIMARY KEY)"),
        )
        .await;
    }
    let [source, target] = [source, target].map(|path| format!("sqlite:{path}"));
    let plan = || Sterna::new(dir.path(), &["plan", &source, &target]);
    assert!(!plan().ok().await.to_string().contains('\u{1b}'));
    assert!(
        !plan()
            .args(&["-t", "\u{1b}c"])
            .run()
            .await
            .stderr
            .contains('\u{1b}')
    );
    assert!(
        plan()
            .args(&["--ddl"])
            .ok()
            .await
            .stdout
            .contains("red\u{1b}[31m")
    );
    let fixture = CutoverFixture::start(dir, &source, &target, "", &[]).await;
    fixture.switch("cutover").await;
    assert!(!fixture.run(&["status"]).await.stdout.contains('\u{1b}'));
    fixture.complete().await;
}
