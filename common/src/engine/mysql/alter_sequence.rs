//! Generates the statements that alter a MariaDB sequence in place.

use crate::schema::SchemaObject;
use crate::sql::lexer::read_quoted;

/// The parts of `SHOW CREATE SEQUENCE` after the name.
struct Sequence<'a> {
    /// MariaDB 11.5 and later print any type other than `bigint`.
    data_type: &'a str,
    options: &'a str,
    min: i128,
    max: i128,
    is_descending: bool,
}

impl<'a> Sequence<'a> {
    fn parse(object: &'a SchemaObject, quoted_name: &str) -> Option<Self> {
        let create = object.statements.first()?;
        let rest = create.strip_prefix(&format!("CREATE SEQUENCE {quoted_name} "))?;
        let rest = &rest[..rest.find("cycle")? + "cycle".len()];
        let (data_type, options) = rest.split_at(rest.find("start with ")?);
        let number = |keyword: &str| -> Option<i128> {
            let mut words = options.split(' ').skip_while(|word| *word != keyword);
            words.nth(1)?.parse().ok()
        };
        Some(Self {
            data_type: data_type.trim().strip_prefix("as ").unwrap_or("bigint"),
            options,
            min: number("minvalue")?,
            max: number("maxvalue")?,
            is_descending: number("by")? < 0,
        })
    }
}

/// Returns `None` unless both objects are sequences.
pub(super) fn alter_statements(before: &SchemaObject, now: &SchemaObject) -> Option<Vec<String>> {
    let definition = now.statements.first()?.strip_prefix("CREATE SEQUENCE ")?;
    let name = definition.get(..read_quoted(definition.as_bytes(), false).1)?;
    let (old, new) = (Sequence::parse(before, name)?, Sequence::parse(now, name)?);
    let is_wider = new.min <= old.min && old.max <= new.max;
    let mut clauses = vec![new.options.to_owned()];
    if !is_wider || old.is_descending != new.is_descending {
        // `SETVAL` then sets the correct value, but it cannot move a sequence backwards.
        let first = if new.is_descending { new.max } else { new.min };
        clauses[0].push_str(&format!(" restart with {first}"));
    }
    if old.data_type != new.data_type {
        // The type needs a statement of its own, and must hold the limits at every step.
        let at = usize::from(new.max < old.max);
        clauses.insert(at, format!("as {}", new.data_type));
    }
    let statement = |clause: &String| format!("ALTER SEQUENCE {name} {clause}");
    Some(clauses.iter().map(statement).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::ObjectStage;

    #[test]
    fn the_type_holds_the_limits_at_every_step() {
        let options = |max: u32| {
            format!("start with 5 minvalue 1 maxvalue {max} increment by 1 nocache cycle")
        };
        let [narrow, wide] = [("as tinyint ", 126), ("", 900)].map(|(data_type, max)| {
            let create = format!(
                "CREATE SEQUENCE `s` {data_type}{} ENGINE=InnoDB",
                options(max)
            );
            SchemaObject {
                kind: "sequence".to_owned(),
                name: "s".to_owned(),
                stage: ObjectStage::BeforeTables,
                statements: vec![create],
                undo: Vec::new(),
                optional: false,
                needs: Vec::new(),
            }
        });
        let clauses = |before: &SchemaObject, now: &SchemaObject| {
            let statements = alter_statements(before, now).unwrap();
            statements.join(";").replace("ALTER SEQUENCE `s` ", "")
        };
        assert_eq!(
            clauses(&narrow, &wide),
            format!("as bigint;{}", options(900))
        );
        assert_eq!(
            clauses(&wide, &narrow),
            format!("{} restart with 1;as tinyint", options(126))
        );
    }
}
