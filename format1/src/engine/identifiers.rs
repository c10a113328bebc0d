//! Validates, compares and shortens identifiers according to an engine's rules.

use super::{CaseFolding, IdentifierRules};

impl IdentifierRules {
    /// Returns a column name in the case-folded form in which the engine compares it.
    pub fn folded(&self, name: &str) -> String {
        match self.fold {
            CaseFolding::Exact => name.to_owned(),
            CaseFolding::Ascii => name.to_ascii_lowercase(),
            CaseFolding::Unicode => name.to_lowercase(),
        }
    }

    /// Returns whether two names are equal under the engine's case folding.
    pub fn alike(&self, left: &str, right: &str) -> bool {
        match self.fold {
            CaseFolding::Exact => left == right,
            CaseFolding::Ascii => left.eq_ignore_ascii_case(right),
            // Fast path: this may be called for every pair among tens of thousands of tables.
            CaseFolding::Unicode if left.is_ascii() && right.is_ascii() => {
                left.eq_ignore_ascii_case(right)
            }
            CaseFolding::Unicode => {
                // Compare lazily first, since most names differ early and this needs no allocation.
                // Sigma has a special form at the end of a word.
                let sigma = |c: char| if c == 'ς' { 'σ' } else { c };
                let letters = |name| str::chars(name).flat_map(char::to_lowercase).map(sigma);
                letters(left).eq(letters(right)) && left.to_lowercase() == right.to_lowercase()
            }
        }
    }

    /// Returns whether two table names are equal. `folds` is true if the server is configured to
    /// ignore their case.
    pub fn alike_tables(&self, one: &str, two: &str, folds: bool) -> bool {
        if self.folds_tables || folds {
            self.alike(one, two)
        } else {
            one == two
        }
    }
}
