//! Glob patterns over the names of tables, columns, types and checks.
//!
//! Patterns are compiled while Raft entries are applied, so no text may cause a panic or a stack overflow here. New
//! input passes [`Pattern::parse`]. Text that an older version may have stored uses [`Pattern::stored`], which has wider bounds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use regex_automata::meta::Regex;
use regex_automata::util::syntax;

/// Maximum length of a submitted pattern, and of all wildcard patterns of one job together.
pub(crate) const PATTERN_BYTES_MAX: usize = 64 << 10;
/// Maximum nesting depth of `{…}` in a submitted pattern.
const DEPTH_MAX: usize = 32;
/// Limits for stored patterns. The regex compiler fails at about the same sizes, but globset
/// recurses and allocates before that.
const STORED_BYTES_MAX: usize = 512 << 10;
const STORED_DEPTH_MAX: usize = 250;
/// Memory limit of the pattern cache. Each regex is counted with the maximum size of its lazy DFA.
const CACHE_BYTES_MAX: usize = 128 << 20;
const LAZY_DFA_BYTES: usize = 64 << 10;
/// Maximum number of pattern characters quoted in an error message.
const CHARS_SHOWN_MAX: usize = 80;
const METACHARACTERS: [char; 7] = ['?', '*', '[', ']', '{', '}', '\\'];

/// A compiled pattern.
#[derive(Clone, Debug)]
pub struct Pattern<'a>(Matcher<'a>);

#[derive(Clone, Debug)]
enum Matcher<'a> {
    Literal(&'a str, Case),
    Glob(Arc<Regex>),
    Invalid,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Case {
    Sensitive,
    Insensitive,
}

/// The error for an invalid glob pattern.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{excerpt:?} is not a pattern: {reason}")]
pub struct PatternError {
    excerpt: String,
    pub reason: String,
}

impl<'a> Pattern<'a> {
    /// Validates and compiles user input.
    pub fn parse(text: &'a str) -> Result<Pattern<'a>, PatternError> {
        let matcher = check_bounds(text, PATTERN_BYTES_MAX, DEPTH_MAX)
            .and_then(|()| matcher(text, Case::Sensitive));
        matcher.map(Pattern).map_err(|reason| {
            let mut excerpt: String = text.chars().take(CHARS_SHOWN_MAX).collect();
            if excerpt.len() < text.len() {
                excerpt.push('…');
            }
            PatternError { excerpt, reason }
        })
    }

    /// Compiles a pattern of a submitted job. One that cannot be compiled matches nothing.
    pub fn stored(text: &'a str) -> Pattern<'a> {
        Pattern(matcher(text, Case::Sensitive).unwrap_or(Matcher::Invalid))
    }

    /// Like [`Pattern::stored`], ignoring ASCII case.
    pub(crate) fn stored_ignoring_case(text: &'a str) -> Pattern<'a> {
        Pattern(matcher(text, Case::Insensitive).unwrap_or(Matcher::Invalid))
    }

    pub fn is_valid(&self) -> bool {
        !matches!(self.0, Matcher::Invalid)
    }

    pub fn is_match(&self, name: &str) -> bool {
        match &self.0 {
            Matcher::Literal(text, Case::Sensitive) => *text == name,
            Matcher::Literal(text, Case::Insensitive) => text.eq_ignore_ascii_case(name),
            Matcher::Glob(regex) => regex.is_match(name),
            Matcher::Invalid => false,
        }
    }
}

/// Stored patterns that are matched together. Plain names are looked up, because a job may list
/// every one of its tables.
pub(crate) struct PatternSet<'a> {
    names: BTreeSet<&'a str>,
    globs: Vec<Pattern<'a>>,
}

impl<'a> PatternSet<'a> {
    pub(crate) fn stored(texts: &'a [String]) -> PatternSet<'a> {
        let texts = texts.iter().map(String::as_str);
        PatternSet {
            names: texts.clone().filter(|text| is_literal(text)).collect(),
            globs: texts
                .filter(|text| !is_literal(text))
                .map(Pattern::stored)
                .collect(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.globs.is_empty()
    }

    pub(crate) fn is_match(&self, name: &str) -> bool {
        self.names.contains(name) || self.globs.iter().any(|glob| glob.is_match(name))
    }
}

/// Returns the stored patterns that match none of `names`.
pub fn unmatched_patterns(texts: &[String], names: &[&str]) -> Vec<String> {
    let known: BTreeSet<&str> = names.iter().copied().collect();
    let is_unmatched = |text: &&String| {
        if is_literal(text) {
            return !known.contains(text.as_str());
        }
        let pattern = Pattern::stored(text);
        !names.iter().any(|name| pattern.is_match(name))
    };
    texts.iter().filter(is_unmatched).cloned().collect()
}

/// Whether `text` matches only itself and needs no compilation.
pub fn is_literal(text: &str) -> bool {
    !text.contains(METACHARACTERS)
}

/// The pattern that matches exactly `name`.
pub fn escape(name: &str) -> String {
    // globset leaves the backslash, its own escape character, as it is.
    globset::escape(name).replace('\\', "[\\]")
}

/// A cache of compiled patterns. Callers match the same patterns for every table and column, and
/// compiling costs a thousand times more than a match.
struct PatternCache {
    programs: BTreeMap<(String, Case), Result<Arc<Regex>, String>>,
    bytes: usize,
}

static CACHE: Mutex<PatternCache> = Mutex::new(PatternCache {
    programs: BTreeMap::new(),
    bytes: 0,
});

fn matcher(text: &str, case: Case) -> Result<Matcher<'_>, String> {
    if is_literal(text) {
        return Ok(Matcher::Literal(text, case));
    }
    check_bounds(text, STORED_BYTES_MAX, STORED_DEPTH_MAX)?;
    let lock = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    let key = (text.to_owned(), case);
    if let Some(program) = lock().programs.get(&key) {
        return program.clone().map(Matcher::Glob);
    }
    let program = compile(text, case).map(Arc::new);
    let mut cache = lock();
    if cache.bytes > CACHE_BYTES_MAX {
        cache.programs.clear();
        cache.bytes = 0;
    }
    cache.bytes +=
        text.len() + LAZY_DFA_BYTES + program.as_ref().map_or(0, |regex| regex.memory_usage());
    cache.programs.insert(key, program.clone());
    program.map(Matcher::Glob)
}

fn compile(text: &str, case: Case) -> Result<Regex, String> {
    let glob = globset::GlobBuilder::new(text)
        .case_insensitive(case == Case::Insensitive)
        .build()
        .map_err(|error| error.kind().to_string())?;
    Regex::builder()
        .syntax(syntax::Config::new().utf8(false).dot_matches_new_line(true))
        .configure(
            Regex::config()
                .utf8_empty(false)
                .hybrid_cache_capacity(LAZY_DFA_BYTES),
        )
        .build(glob.regex())
        .map_err(|_| "it is too complex".to_owned())
}

fn check_bounds(text: &str, bytes_max: usize, depth_max: usize) -> Result<(), String> {
    if text.len() > bytes_max {
        return Err(format!("it is longer than {bytes_max} bytes"));
    }
    let (mut depth, mut chars) = (0, text.chars().peekable());
    while let Some(character) = chars.next() {
        match character {
            '\\' => {
                chars.next();
            }
            // Braces in a character class are literal, and so is a `]` that comes first.
            '[' => {
                chars.next_if(|next| matches!(next, '!' | '^'));
                chars.next();
                chars.find(|next| *next == ']');
            }
            '{' if depth == depth_max => {
                return Err(format!("its braces are nested more than {depth_max} deep"));
            }
            '{' => depth += 1,
            '}' => depth = usize::saturating_sub(depth, 1),
            _ => {}
        }
    }
    Ok(())
}
