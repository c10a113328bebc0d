//! Advice depends on typed remedies, survives storage, and still works for failures stored as text.

use common::base::error_code::{Code, Failure, ServerCode};
use common::base::remedy::{Action, Remedy, RunMode};
use common::spec::job::{Endpoint, JobSpec};
use serde_json::json;

fn backup() -> JobSpec {
    JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("file:///b"))
}

#[test]
fn the_type_of_a_stored_remedy_decides_and_its_wording_does_not() {
    let failure = Failure::new(Code::SchemaDrift, "")
        .remedy(Remedy::on_target("a"))
        .remedy(Remedy::step("sterna repair").then(Action::Recreate))
        .remedy(backup().reload_remedy("t"));
    let stored: Failure = serde_json::from_value(json!(failure)).unwrap();
    assert_eq!(stored, failure);
    let advised = backup().advised(stored);
    assert_eq!(advised.fixes.len(), 2);
    assert_eq!(advised.fixes[0], "sterna repair");
    assert_eq!(backup().advised(advised.clone()), advised);
}

#[test]
fn fixes_stored_as_text_are_classified() {
    let fixes = [
        "sterna reload -j j -t 't': copies it again",
        "DROP TABLE u at the target, then resume the job",
        "SET x",
    ];
    let stored = json!({"code": "ST2015", "what": "", "fixes": fixes});
    let mut failure: Failure = common::stored::from_json(stored.to_string().as_bytes()).unwrap();
    assert_eq!(failure.fixes, fixes);
    assert_eq!(backup().advised(failure.clone()).fixes[0], "SET x");
    failure.set_remedies(failure.remedies(), RunMode::Embedded);
    assert!(failure.fixes[0].contains("--reload 't'"));
    let drop = Remedy::on_target("DROP TABLE u at the target").then(Action::Resume);
    assert_eq!(failure.remedies()[1], drop);
}

#[test]
fn server_errors_are_not_serialized() {
    let plain = Failure::new(Code::TargetRejected, "");
    let caused = plain
        .clone()
        .caused_by(ServerCode::Number(1062), "duplicate");
    assert_eq!(json!(caused), json!(plain));
}

#[test]
fn each_code_documents_its_own_remedy() {
    for code in Code::ALL {
        assert_eq!(code.remedy().render(RunMode::Cluster), code.fix());
    }
}
