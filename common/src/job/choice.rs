//! Which of the source's tables are a job's, by its patterns.

use std::collections::BTreeSet;
use std::slice;

use super::JobSpec;
use crate::family::Family;
use crate::pattern::Pattern;
use crate::schema::{Engine, ObjectStage, SchemaObject, TableSchema};

/// A job's patterns, ready to be compared.
struct Choice<'a> {
    include: Vec<Pattern<'a>>,
    within: Vec<Pattern<'a>>,
    exclude: Vec<Pattern<'a>>,
}

fn patterns(globs: &[String]) -> Vec<Pattern<'_>> {
    globs.iter().map(|glob| Pattern::stored(glob)).collect()
}

fn is_match(patterns: &[Pattern<'_>], names: &[&str]) -> bool {
    let fits = |pattern: &Pattern<'_>| names.iter().any(|name| pattern.is_match(name));
    patterns.iter().any(fits)
}

/// Where there are no patterns, everything does.
fn fits(patterns: &[Pattern<'_>], names: &[&str]) -> bool {
    patterns.is_empty() || is_match(patterns, names)
}

impl Choice<'_> {
    /// Of a table that is included by one of the names `own`, and otherwise known by all of `line`.
    fn takes(&self, own: &[&str], line: &[&str]) -> bool {
        fits(&self.include, own) && self.allows(line)
    }

    /// The same, whether or not it is included.
    fn allows(&self, line: &[&str]) -> bool {
        fits(&self.within, line) && !is_match(&self.exclude, line)
    }
}

impl JobSpec {
    fn choice(&self) -> Choice<'_> {
        Choice {
            include: patterns(&self.include),
            within: patterns(self.reload.as_ref().map_or(&[], |reload| &reload.within)),
            exclude: patterns(&self.exclude),
        }
    }

    /// The full names of the job's tables among all of a source. A pattern for a partitioned table means its
    /// partitions too: they hold its rows.
    pub fn choose<'a>(
        &self,
        engine: Engine,
        tables: impl IntoIterator<Item = &'a TableSchema> + Clone,
    ) -> BTreeSet<String> {
        let (choice, family) = (self.choice(), Family::new(engine, tables.clone()));
        let names: Vec<String> = tables.into_iter().map(TableSchema::full_name).collect();
        // These name every table that they mean, but for partitions that a new copy of their table would lack.
        let is_listed = |line: &[&str]| match &self.reload {
            Some(reload) => line.windows(2).all(|pair| {
                let whole = reload.wholes.get(pair[0]);
                whole.is_some_and(|whole| whole == pair[1])
            }),
            None => self.reverse.is_some(),
        };
        // Their columns are its own: they are changed together, and the old heirs don't fit a new copy of it.
        let takes_heirs = self.reload.is_some() && self.target.engine() == Some(engine);
        // A partition has no place at the target without its table, which may have come or got another name.
        let is_new = |at: &usize| {
            { self.reload.iter() }
                .all(|reload| !reload.wholes.values().any(|whole| *whole == names[*at]))
        };
        let named =
            (0..names.len()).filter(|at| takes_heirs && is_match(&choice.include, &[&names[*at]]));
        let new_wholes: BTreeSet<usize> = named
            .flat_map(|at| family.line(at).skip(1))
            .filter(is_new)
            .collect();
        let is_taken = |at: &usize| {
            let line: Vec<&str> = family.line(*at).map(|at| names[at].as_str()).collect();
            let mut own = line[..if is_listed(&line) { 1 } else { line.len() }].to_vec();
            if takes_heirs {
                own.extend(family.ancestors(*at).iter().map(|at| names[*at].as_str()));
            }
            if family.line(*at).any(|above| new_wholes.contains(&above)) {
                return choice.allows(&line);
            }
            choice.takes(&own, &line)
        };
        let taken = (0..names.len()).filter(is_taken);
        taken.map(|at| names[at].clone()).collect()
    }

    /// The job's choice by names alone, and the include patterns that match none of them.
    pub fn select<'a>(&self, tables: &[&'a str]) -> (Vec<&'a str>, Vec<String>) {
        let choice = self.choice();
        let unmatched = { choice.include.iter().zip(&self.include) }
            .filter(|(matcher, _)| !tables.iter().any(|table| matcher.is_match(table)))
            .map(|(_, glob)| glob.clone())
            .collect();
        let wanted = |table: &&str| choice.takes(&[table], &[table]);
        (tables.iter().copied().filter(wanted).collect(), unmatched)
    }

    /// Whether [`JobSpec::select`] takes the table of this name.
    pub fn chooses(&self, table: &str) -> bool {
        self.choice().takes(&[table], &[table])
    }

    /// Whether one of `exclude` matches it.
    pub fn excludes(&self, table: &str) -> bool {
        is_match(&patterns(&self.exclude), &[table])
    }

    /// Whether the target keeps its own of this object, however it differs: a restore of some tables puts these back
    /// among others, which have gone on since, and so have the types and routines that all of them share.
    pub fn leaves_alone(&self, object: &SchemaObject) -> bool {
        const ROUTINES: [&str; 6] = [
            "function",
            "procedure",
            "package",
            "package body",
            "library",
            "event",
        ];
        let is_shared =
            object.stage == ObjectStage::BeforeTables || ROUTINES.contains(&object.kind.as_str());
        self.restores_some() && (is_shared || object.optional)
    }

    /// Whether it takes tables that it names out of an archive.
    pub fn restores_some(&self) -> bool {
        self.source.is_archive() && !self.include.is_empty()
    }

    /// The one of `exclude` that matches an object's title. It spells the kind out, so that no pattern for tables does.
    pub fn excluding(&self, object: &SchemaObject) -> Option<&str> {
        let (kind, title) = (format!("{} ", object.owner_kind()), object.title());
        let excludes = |glob: &&String| {
            glob.starts_with(&kind) && is_match(&patterns(slice::from_ref(glob)), &[&title])
        };
        self.exclude.iter().find(excludes).map(String::as_str)
    }
}
