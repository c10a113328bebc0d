//! Interprets the remedies that earlier versions stored, and connectors still add, as plain text.
//!
//! Every string here is part of a stored format and must not be reworded. No other module may
//! inspect the wording of Sterna's own messages.

use super::remedy::{Action, Remedy, StepKind};

/// Classifies a fix that was stored without its [`Remedy`].
pub fn remedy(fix: &str) -> Remedy {
    let reload = fix.strip_prefix("sterna reload -j ");
    if let Some((job, rest)) = reload.and_then(|rest| rest.split_once(" -t ")) {
        // A quoted name may contain the separator, so the effect stays attached to the tables.
        let (job, tables) = (job.to_owned(), rest.to_owned());
        return Action::Reload { job, tables }.into();
    }
    if fix.starts_with("or --drift apply ") {
        return Remedy::apply_drift();
    }
    let kind = if fix.contains("--target-mode recreate") {
        StepKind::RecreateTables
    } else if fix.contains("at the target") || fix.contains("sterna repair") {
        StepKind::ChangeTarget
    } else if fix.contains("or -x ") || fix.contains(": -x ") {
        StepKind::ExcludeTable
    } else {
        StepKind::General
    };
    match split_at_resume(fix) {
        Some((step, effect)) => Remedy::new(kind, step).then(Action::Resume).effect(effect),
        None => Remedy::new(kind, fix),
    }
}

/// Returns the step before, and the effect after, the instruction to resume.
fn split_at_resume(fix: &str) -> Option<(&str, &str)> {
    let phrases = [
        "then resume the job",
        "and resume the job",
        "then `sterna resume`",
    ];
    let (step, rest) = phrases.iter().find_map(|phrase| fix.split_once(phrase))?;
    let effect = if rest.is_empty() {
        rest
    } else {
        rest.strip_prefix(": ")?
    };
    Some((step.trim_end_matches([',', ';', ' ']), effect))
}
