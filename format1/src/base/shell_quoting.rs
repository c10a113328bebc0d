//! Quotes names and URLs for the commands that messages suggest.

/// Returns `word` as a shell argument, quoted only if necessary.
pub fn shell_word(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=@%+,".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        shell_quoted(word)
    }
}

/// Returns `word` in shell quotes. Control characters use the `$'…'` form, so that the result can
/// be printed and pasted.
pub fn shell_quoted(word: &str) -> String {
    if !word.contains(is_terminal_control) {
        return format!("'{}'", word.replace('\'', "'\\''"));
    }
    let mut quoted = String::from("$'");
    for character in word.chars() {
        if is_terminal_control(character) || matches!(character, '\'' | '\\') {
            quoted.extend(
                character
                    .to_string()
                    .bytes()
                    .map(|byte| format!("\\{byte:03o}")),
            );
        } else {
            quoted.push(character);
        }
    }
    quoted + "'"
}

/// Whether a terminal acts on the character instead of showing it: control codes and bidirectional overrides.
pub fn is_terminal_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
