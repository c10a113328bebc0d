//! Spelling suggestions for mistyped names.

/// Returns the word in `known` that is most similar to `text`, if it is close enough to suggest.
pub fn closest_match<'a>(text: &str, known: &[&'a str]) -> Option<&'a str> {
    let scored = known
        .iter()
        .map(|word| (strsim::levenshtein(text, word), *word));
    let (distance, word) = scored.min()?;
    (distance <= 1 + word.len() / 4).then_some(word)
}
