//! The acceptance gate: a job is refused until the user has accepted, by name, each item that would
//! lose rows, protection or integrity, change results, or have an unknown effect.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::error_code::{Code, Failure};
use crate::base::glob_pattern::{Pattern, escape};
use crate::base::shell_quoting::shell_word;
use crate::plan::data_loss::Loss;
use crate::plan::loss_acceptance::{Accepted, LossAcceptance};
use crate::plan::preflight_result::{Check, CheckScope};
use crate::schema::inventory::{
    Consequence, Disposition, ENCODING_KIND, HIDDEN_KIND, Inventory, Item, REVIEW_ADVICE, Reason,
};
use crate::spec::job::JobSpec;

/// Above this number of items with one consequence, a refusal suggests a wildcard.
const FLAGS_MAX: usize = 50;
const NOTES_MAX: usize = 10;
const DECODING_ADVICE: &str =
    "accepting utf8-in-latin1 garbles real UTF-8; a new job with a source encoding decodes it";

impl LossAcceptance {
    /// Returns whether the omission of `item` is accepted, by its name or that of its table.
    pub fn covers_item(&self, item: &Item) -> bool {
        let mut names = item.parent.iter().chain([&item.name]);
        item.accepted_as() == Some(self.loss)
            && names.any(|name| Pattern::stored(&self.column).is_match(name))
    }
}

impl Item {
    /// Returns the code that accepts the item. A garbled column has that of its values' loss.
    fn accepted_as(&self) -> Option<Accepted> {
        let code = Accepted::for_omission(self.consequence()?)?;
        Some(match self.kind.as_str() {
            ENCODING_KIND => Accepted::Conversion(Loss::Utf8InLatin1),
            _ => code,
        })
    }

    /// Returns whether the job `spec` is refused because of this item.
    fn needs_acceptance(&self, spec: &JobSpec) -> bool {
        let Disposition::Omitted {
            reason,
            consequence,
        } = self.disposition
        else {
            return false;
        };
        // Refusing a restore brings nothing back, unless the restore itself does the harm.
        let is_past = reason == Reason::NotInBackup
            && !matches!(consequence, Consequence::Protection | Consequence::Results);
        Accepted::for_omission(consequence).is_some()
            && !is_past
            && !self.is_implied
            && !spec
                .accept
                .iter()
                .any(|accepted| accepted.covers_item(self))
    }

    /// Returns the acceptance that names this item.
    pub fn acceptance(&self) -> Option<LossAcceptance> {
        Some(LossAcceptance {
            loss: self.accepted_as()?,
            column: match self.name.as_str() {
                "" => "*".to_owned(),
                name => escape(name),
            },
        })
    }
}

impl Inventory {
    /// Returns the items that the user has yet to accept. Reloads and reverse replication leave that to
    /// their parent job, and a comparison harms only by overlooking something.
    pub(crate) fn unaccepted(&self, spec: &JobSpec) -> BTreeMap<Consequence, Vec<&Item>> {
        let mut open = BTreeMap::<Consequence, Vec<&Item>>::new();
        let is_internal = spec.has_parent();
        for item in self.omitted().filter(|_| !is_internal) {
            if let Some(consequence) = item.consequence()
                && (spec.moves_rows() || item.kind == HIDDEN_KIND)
                && item.needs_acceptance(spec)
            {
                open.entry(consequence).or_default().push(item);
            }
        }
        open
    }

    /// Fails with one list of all items that need acceptance, and their flags.
    pub fn require_acceptance(&self, spec: &JobSpec) -> Result<(), Failure> {
        let (mut refused, mut flags) = (Inventory::default(), BTreeSet::new());
        for items in self.unaccepted(spec).into_values() {
            for mut acceptance in items.iter().filter_map(|item| item.acceptance()) {
                if items.len() > FLAGS_MAX {
                    "*".clone_into(&mut acceptance.column);
                }
                flags.insert(format!("--accept {}", shell_word(&acceptance.to_string())));
            }
            refused.extend(items.into_iter().cloned());
        }
        if refused.is_empty() {
            return Ok(());
        }
        let mut lines = vec![format!(
            "the job omits {}",
            refused.describe_omissions().join("; ")
        )];
        let is_garbled = refused.items.iter().any(|item| item.kind == ENCODING_KIND);
        refused.items.truncate(NOTES_MAX);
        refused.render_notes(&mut lines);
        let flags = Vec::from_iter(flags).join(" ");
        let fix = format!(
            "to continue without these items, add {flags} to the command that starts the job \
             (`accept` in a job file)"
        );
        let mut failure = Failure::new(Code::LossNotAccepted, lines.join("; ")).fix(fix);
        if is_garbled {
            failure = failure.fix(DECODING_ADVICE);
        }
        Err(failure.fix(REVIEW_ADVICE))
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
    use crate::spec::job::Endpoint;

    #[test]
    fn one_refusal_names_every_harm_and_its_flags_suffice() {
        use Consequence::*;
        let item = |name, reason, consequence| Item::omitted("thing", name, reason, consequence);
        let mut inventory = Inventory::default();
        inventory.extend([
            item("rows", Reason::Unsupported, Rows),
            item("policy", Reason::NotInBackup, Protection),
            item("key[1]", Reason::NoEquivalent, Integrity),
            item("stale", Reason::ChangedLater, Results),
            item("odd", Reason::UnknownKind, Unknown),
            item("view", Reason::NoEquivalent, Behavior),
            item("index", Reason::NoEquivalent, Performance),
            item("lost earlier", Reason::NotInBackup, Integrity),
            item("orphan key", Reason::MissingDependency, Integrity).implied_if(true),
        ]);
        let mut spec = JobSpec::new("j", Endpoint::new("sqlite:a"), Endpoint::new("sqlite:b"));
        let open = Vec::from_iter(inventory.unaccepted(&spec).into_values().flatten());
        let names = Vec::from_iter(open.iter().map(|item| item.name.as_str()));
        assert_eq!(names, ["rows", "policy", "key[1]", "stale", "odd"]);
        let refusal = inventory.require_acceptance(&spec).expect_err("refused");
        assert_eq!(refusal.fixes[0].matches("--accept ").count(), names.len());
        for item in open {
            assert!(inventory.require_acceptance(&spec).is_err(), "{item:?}");
            spec.accept.extend(item.acceptance());
        }
        assert_eq!(inventory.require_acceptance(&spec), Ok(()));
    }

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
