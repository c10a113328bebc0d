//! The word that was meant by a mistyped one.

/// The known word that `text` was most likely meant to be.
pub fn nearest<'a>(text: &str, known: &[&'a str]) -> Option<&'a str> {
    let scored = known
        .iter()
        .map(|word| (strsim::levenshtein(text, word), *word));
    let (distance, word) = scored.min()?;
    (distance <= 1 + word.len() / 4).then_some(word)
}
