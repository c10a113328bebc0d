//! Validates, compares and shortens identifiers according to an engine's rules.

use xxhash_rust::xxh3::xxh3_64;

use super::{CaseFolding, IdentifierLimit, IdentifierRules, MappingDiagnostics};
use crate::schema::ported_object::ON_UPDATE_TRIGGER_PREFIX;
use crate::schema::{Engine, TableRef, TableSchema};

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

    /// Returns a table name in the form in which it is compared. `folds` is true if the server is
    /// configured to ignore case.
    pub fn folded_table(&self, name: &str, folds: bool) -> String {
        if self.folds_tables || folds {
            self.folded(name)
        } else {
            name.to_owned()
        }
    }

    /// Returns whether the character is allowed in an identifier.
    fn allows_char(&self, character: char) -> bool {
        character != '\0' && (!self.is_narrow || u32::from(character) <= 0xFFFF)
    }

    fn allows_length(&self, chars: usize, bytes: usize) -> bool {
        match self.longest {
            IdentifierLimit::Chars(max) => chars <= max,
            IdentifierLimit::Bytes(max) => bytes <= max,
            IdentifierLimit::Any => true,
        }
    }

    /// Returns whether `name` is a valid identifier for the engine.
    pub fn fits(&self, name: &str) -> bool {
        (self.may_be_empty || !name.is_empty())
            && self.allows_length(name.chars().count(), name.len())
            && !(self.is_narrow && name.ends_with([' ', '\t', '\n', '\x0b', '\x0c', '\r']))
            && name.chars().all(|character| self.allows_char(character))
    }
}

/// Replaces an index or constraint name that is invalid for the engine by a valid prefix and a hash
/// of the full name, and adds a note.
pub(crate) fn shorten_identifier(
    name: &mut String,
    engine: Engine,
    kind: &str,
    table: &str,
    mapping: &mut MappingDiagnostics,
) {
    let names = &engine.facts().names;
    if name.is_empty() || names.fits(name) {
        return;
    }
    let suffix = format!("_{:08x}", xxh3_64(name.as_bytes()) as u32);
    let mut short = String::new();
    for character in name.chars() {
        let character = if names.allows_char(character) {
            character
        } else {
            '_'
        };
        let chars = short.chars().count() + 1 + suffix.len();
        if !names.allows_length(chars, short.len() + character.len_utf8() + suffix.len()) {
            break;
        }
        short.push(character);
    }
    short.push_str(&suffix);
    mapping.notes.push(format!(
        "{kind} {name} of {table} is renamed to {short} on the target"
    ));
    *name = short;
}

/// Returns the name of a table's trigger for `ON UPDATE CURRENT_TIMESTAMP`.
pub(super) fn on_update_trigger_name(engine: Engine, table: &TableSchema) -> TableRef {
    let mut name = format!("{ON_UPDATE_TRIGGER_PREFIX}{}", table.name);
    let unreported = &mut MappingDiagnostics::default();
    shorten_identifier(&mut name, engine, "trigger", &table.name, unreported);
    TableRef {
        schema: table.schema.clone(),
        name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_shortened_the_same_way_every_time() {
        let mut mapping = MappingDiagnostics::default();
        let mut names: Vec<String> = ["a", "b"].map(|end| "ü".repeat(40) + end).into();
        for name in &mut names {
            shorten_identifier(name, Engine::Postgres, "index", "t", &mut mapping);
            assert!(name.len() <= 63 && name.starts_with("üü"), "{name}");
        }
        assert_ne!(names[0], names[1]);
        let mut again = "ü".repeat(40) + "a";
        shorten_identifier(&mut again, Engine::Postgres, "index", "t", &mut mapping);
        assert_eq!(again, names[0]);
        let mut short = "x".repeat(63);
        shorten_identifier(&mut short, Engine::Postgres, "index", "t", &mut mapping);
        assert_eq!(short, "x".repeat(63));
        assert_eq!(mapping.notes.len(), 3);
    }

    #[test]
    fn name_comparison_matches_case_folding() {
        for engine in Engine::ALL {
            let names = &engine.facts().names;
            for (left, right) in [
                ("A", "a"),
                ("Ä", "ä"),
                ("ΌΣΟΣ", "όσος"),
                ("ΌΣΟΣ", "όσοσ"),
                ("K", "\u{212a}"),
                ("a", "a"),
                ("a", "b"),
            ] {
                let is_equal = names.folded(left) == names.folded(right);
                assert_eq!(
                    names.alike(left, right),
                    is_equal,
                    "{engine:?}: {left} {right}"
                );
            }
        }
    }

    #[test]
    fn identifier_validity_depends_on_the_engine() {
        for (name, engine, can) in [
            ("select", Engine::Postgres, true),
            ("a\"b`c'; --", Engine::Mysql, true),
            ("日本語", Engine::Mysql, true),
            ("😀", Engine::Mysql, false),
            ("😀", Engine::Postgres, true),
            ("a ", Engine::Mysql, false),
            ("a ", Engine::Postgres, true),
            ("", Engine::Postgres, false),
            ("", Engine::Sqlite, true),
        ] {
            assert_eq!(
                engine.facts().names.fits(name),
                can,
                "{name:?} in {engine:?}"
            );
        }
        let long = "x".repeat(64);
        let fits = |engine: Engine| engine.facts().names.fits(&long);
        assert!(!fits(Engine::Postgres) && fits(Engine::Mysql));
    }
}
