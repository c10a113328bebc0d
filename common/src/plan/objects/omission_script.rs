//! Renders everything that a job leaves behind as one SQL file.
//!
//! Every line is a comment, because the definitions are in the source's dialect: on another engine
//! even their quotes may mean something else. Running the file therefore does nothing.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::plan::Plan;
use crate::schema::Omission;

const CHECKSUM_LABEL: &str = "-- Sterna replaces this file only while it is unedited. Checksum: ";

/// The definitions that a job has not migrated so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmissionScript {
    /// The product and version of the source.
    pub source: String,
    pub target: String,
    pub omissions: Vec<Omission>,
}

impl OmissionScript {
    pub fn from_plan(plan: &Plan) -> OmissionScript {
        let objects = plan
            .ported
            .iter()
            .filter(|object| object.state.needs_attention());
        let objects = objects.map(|object| {
            let source = &object.source;
            // Session settings only distract from the definition.
            let statements = source
                .statements
                .iter()
                .filter(|sql| !sql.starts_with("SET SESSION "));
            let definition = String::from_iter(statements.map(|sql| format!("{sql};\n")));
            Omission::new(
                &source.kind,
                &source.name,
                &definition,
                object.detail.clone(),
            )
        });
        OmissionScript {
            source: plan.source.to_string(),
            target: plan.target.to_string(),
            omissions: objects.chain(plan.omissions.iter().cloned()).collect(),
        }
    }

    pub fn render(&self) -> String {
        let mut text = comment(&format!(
            "Definitions that were not migrated from {} to {}.",
            self.source, self.target
        ));
        text +=
            &comment("They are in the source's dialect. Port the ones that the application needs.");
        for omission in &self.omissions {
            text.push('\n');
            text += &comment(&format!("==== {} {}", omission.kind, omission.name));
            text += &comment(&omission.reason);
            text += &comment("");
            text.extend(omission.definition.lines().map(comment));
        }
        text.push('\n');
        let checksum = checksum_line(&text);
        text + &checksum
    }
}

/// Returns whether `text` is exactly what [`OmissionScript::render`] once returned.
pub fn is_unedited(text: &str) -> bool {
    let parts = text.rfind(CHECKSUM_LABEL).map(|at| text.split_at(at));
    parts.is_some_and(|(body, last)| last == checksum_line(body))
}

fn checksum_line(body: &str) -> String {
    format!("{CHECKSUM_LABEL}{:016x}\n", xxh3_64(body.as_bytes()))
}

/// Returns one comment line. Every character that a client or editor may take for the end of a line
/// is escaped.
fn comment(text: &str) -> String {
    let mut line = "-- ".to_owned();
    for character in text.chars() {
        if (character.is_control() && character != '\t')
            || ['\u{2028}', '\u{2029}'].contains(&character)
        {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(text: &str) -> String {
        let script = OmissionScript {
            source: text.to_owned(),
            target: text.to_owned(),
            omissions: vec![Omission::new(text, text, text, text.to_owned())],
        };
        script.render()
    }

    #[test]
    fn no_text_escapes_its_comment() {
        let text = script("a\nDROP TABLE t;\rDROP TABLE u;\0x\u{2028}y\u{85}z */");
        for line in text.split(['\n', '\r', '\0', '\u{2028}', '\u{85}']) {
            assert!(line.is_empty() || line.starts_with("-- "), "{line:?}");
        }
    }

    #[test]
    fn any_edit_is_detected() {
        let text = script("view");
        assert!(is_unedited(&text));
        assert!(!is_unedited(&text.replace("-- view", "view")));
        assert!(!is_unedited(&format!("{text}SELECT 1;")));
        assert!(!is_unedited("SELECT 1;"));
    }
}
