//! `sterna explain` covers every error code and every kind of data loss.

use common::base::error_code::Code;
use test_support::processes::sterna_command::{Sterna, TestDir};

#[tokio::test(flavor = "multi_thread")]
async fn every_error_code_and_exit_status_is_explained() {
    let dir = TestDir::new();
    let help = Sterna::new(dir.path(), &["help", "exit-codes"]).ok().await;
    for code in Code::ALL {
        let explained = Sterna::new(dir.path(), &["explain", code.as_str()])
            .ok()
            .await;
        assert!(explained.stdout.contains(code.title()), "{explained}");
        let line = format!("{}  ", code.exit());
        let listed = help
            .stdout
            .lines()
            .any(|text| text.trim_start().starts_with(&line));
        assert!(
            listed,
            "{code}: exit status {} is not in the table: {help}",
            code.exit()
        );
    }
    let unknown = Sterna::new(dir.path(), &["explain", "ST0000"]).run().await;
    assert_eq!(unknown.code, 2, "{unknown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loss_is_explained_and_an_unknown_one_is_named() {
    let dir = TestDir::new();
    for loss in common::plan::data_loss::Loss::ALL {
        let explained = Sterna::new(dir.path(), &["explain", loss.code()])
            .ok()
            .await;
        assert!(explained.stdout.contains(loss.title()), "{explained}");
    }
    let list = Sterna::new(dir.path(), &["explain"]).ok().await;
    assert!(list.stdout.contains("nul-in-text"), "{list}");
    let unknown = Sterna::new(dir.path(), &["explain", "zero-dat"])
        .run()
        .await;
    assert_eq!(unknown.code, 2, "{unknown}");
    assert!(unknown.stderr.contains("zero-date"), "{unknown}");
}
