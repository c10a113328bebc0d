//! Decides which omissions the user must accept: those that lose rows or their protection.

use std::collections::BTreeSet;

use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern::{Pattern, escape};
use crate::base::shell_quoting::shell_word;
use crate::plan::loss_acceptance::{Accepted, LossAcceptance};
use crate::plan::preflight_result::{Check, CheckScope};
use crate::schema::inventory::{Consequence, Disposition, Inventory, Item, REVIEW_ADVICE, Reason};
use crate::spec::job::JobSpec;

/// Above this number of items, a refusal suggests a wildcard.
const FLAGS_MAX: usize = 10;

impl LossAcceptance {
    /// Returns whether the omission of `item` is accepted, by its name or that of its table.
    pub fn covers_item(&self, item: &Item) -> bool {
        let mut names = item.parent.iter().chain([&item.name]);
        item.consequence().and_then(Accepted::for_omission) == Some(self.loss)
            && names.any(|name| Pattern::stored(&self.column).is_match(name))
    }
}

/// Returns the code with which the user has yet to accept `item`.
fn missing_code(item: &Item, spec: &JobSpec) -> Option<&'static str> {
    let Disposition::Omitted {
        reason,
        consequence,
    } = item.disposition
    else {
        return None;
    };
    let code = Accepted::for_omission(consequence)?.code();
    // The backup has lost these rows. Refusing its restore would save none.
    let is_past = reason == Reason::NotInBackup && consequence == Consequence::Rows;
    (!is_past && !spec.accept.iter().any(|it| it.covers_item(item))).then_some(code)
}

impl Inventory {
    /// Fails if a migration would lose rows or protection without the user's acceptance. Reloads and
    /// reverse replication leave that to their parent job.
    pub fn require_acceptance(&self, spec: &JobSpec) -> Result<(), Failure> {
        let is_internal = spec.reload.is_some() || spec.reverse.is_some();
        let open = Vec::from_iter(
            self.omitted()
                .filter_map(|it| Some((missing_code(it, spec)?, it))),
        );
        if open.is_empty() || is_internal || !spec.purpose.is_migration() {
            return Ok(());
        }
        let flags = BTreeSet::from_iter(open.iter().map(|(code, item)| {
            let name = if open.len() > FLAGS_MAX || item.name.is_empty() {
                "*".to_owned()
            } else {
                escape(&item.name)
            };
            format!("--accept {}", shell_word(&format!("{code}:{name}")))
        }));
        let mut refused = Inventory::default();
        refused.extend(open.iter().map(|(_, item)| Item::clone(item)));
        let mut lines = vec![format!(
            "the job omits {}",
            refused.describe_omissions().join("; ")
        )];
        refused.items.truncate(FLAGS_MAX);
        refused.render_notes(&mut lines);
        let flags = Vec::from_iter(flags).join(" ");
        let fix = format!("to continue without these items, add {flags} (`accept` in a job file)");
        Err(Failure::new(Code::LossNotAccepted, lines.join("; "))
            .fix(fix)
            .fix(REVIEW_ADVICE))
    }

    /// Returns the check `omissions`, unless nothing is omitted.
    pub fn check(&self, spec: &JobSpec) -> Option<Check> {
        self.omitted().next()?;
        let (name, end) = ("omissions", CheckScope::Both);
        let found = format!("not migrated: {}", self.describe_omissions().join("; "));
        Some(match self.require_acceptance(spec) {
            Ok(()) => Check::warning(name, end, Code::CheckFound, found)
                .means("the target lacks these items, and verification does not cover them")
                .fix("-- run `sterna plan` for the reasons, and create what is needed"),
            Err(failure) => Check::failed(name, end, failure.code, found)
                .means(failure.what.clone())
                .fix(failure.fixes[0].clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acceptance_covers_one_consequence_of_matching_items() {
        let item =
            Item::omitted("history", "h", Reason::Unsupported, Consequence::Rows).with_parent("t");
        for (text, covers) in [
            ("omitted-rows:h", true),
            ("omitted-rows:t", true),
            ("omitted-rows:*", true),
            ("omitted-rows:u", false),
            ("omitted-protection:*", false),
            ("row-identity:*", false),
        ] {
            let accepted: LossAcceptance = text.parse().expect("valid");
            assert_eq!(accepted.covers_item(&item), covers, "{text}");
            assert_eq!(accepted.to_string(), text);
        }
        for text in ["omitted-rows", "omitted-rows:", "omitted-rows:["] {
            assert!(text.parse::<LossAcceptance>().is_err(), "{text}");
        }
    }
}
