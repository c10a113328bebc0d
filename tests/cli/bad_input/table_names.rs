//! Special characters in table names are not interpreted by the terminal.

use test_support::data::dataset::sqlite_exec;
use test_support::processes::sterna_command::{Sterna, TestDir};

use crate::cutover::fixture::CutoverFixture;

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
