//! String functions. Positions and lengths must be in the range in which the engines agree.

use super::context::Context;
use super::value::{Kind, Value};
use super::{Purpose, Result, refuse, unsupported};
use crate::engine::sql_dialect::{Operation, Storage, TextFunction};

impl Context<'_> {
    pub(crate) fn text_function(
        &mut self,
        function: TextFunction,
        arguments: &[Value],
    ) -> Result<Value> {
        use TextFunction as F;
        match (function, arguments) {
            (F::Concat { skips_nulls }, [_, ..]) => self.concat(arguments, skips_nulls),
            (F::ConcatWithSeparator, [separator, parts @ ..]) if !parts.is_empty() => {
                self.concat_with_separator(separator, parts)
            }
            (F::Lower | F::Upper, [text]) => self.convert_case(text, function == F::Upper),
            (F::CharLength | F::ByteLength, [value]) => {
                self.length(value, function == F::ByteLength)
            }
            (F::Substring, [text, start]) => self.substring(text, start, None),
            (F::Substring, [text, start, length]) => self.substring(text, start, Some(length)),
            (F::Left, [text, length]) => self.substring(text, &Value::integer(1), Some(length)),
            (F::Right, [text, length]) if is_position(length) => {
                let text = self.text_argument(text)?;
                self.apply(Operation::Right, &[&text, length], Kind::Text)
            }
            (F::Pad(operation), [text, length, padding @ ..]) => {
                self.pad(operation, text, length, padding.first())
            }
            (F::SubstringIndex, [text, delimiter, count]) if count.kind == Kind::Integer => {
                self.substring_index(text, delimiter, count)
            }
            (F::Trim(operation), [text]) => {
                let text = self.text_argument(text)?;
                self.apply(operation, &[&text], Kind::Text)
            }
            // The engines disagree on a NULL replacement for a string that does not occur.
            (F::Replace, [text, from, to]) if to.is_not_null => {
                let operands = [
                    self.text_argument(text)?,
                    self.text_argument(from)?,
                    self.text_argument(to)?,
                ];
                if self.source_is_strict() && self.source_collation(&operands).is_insensitive {
                    self.collation_caveat();
                }
                self.build("replace({, })", &operands.each_ref(), Kind::Text)
            }
            (F::Position { needle_first }, [first, second]) => {
                let mut operands = [self.text_argument(first)?, self.text_argument(second)?];
                operands.rotate_left(usize::from(needle_first));
                let collations =
                    [&operands[..1], &operands].map(|values| self.source_collation(values));
                if collations.iter().any(|collation| collation.is_insensitive)
                    && !self.source_is_dynamic()
                {
                    self.collation_caveat();
                }
                // MySQL uses only the collation of the text that is searched.
                self.collate_binary(&mut operands[..1], false)?;
                Ok(Value {
                    is_not_negative: true,
                    is_bigint: false,
                    ..self.apply(Operation::Position, &operands.each_ref(), Kind::Integer)?
                })
            }
            _ => unsupported("a string function with these arguments"),
        }
    }

    fn text_argument(&mut self, value: &Value) -> Result<Value> {
        let lacks_cast = value.kind != Kind::Text
            || value.has_storage(Storage::Varying)
            || value.labels().is_some();
        if self.source_is_strict() && lacks_cast {
            return refuse(format!(
                "it passes {value} to a function that is not the built-in one for text"
            ));
        }
        self.require_exact(value);
        let text = self.convert(value, Kind::Text)?;
        if self.has_case_insensitive_type(&text) {
            return self.apply(Operation::ToText, &[&text], Kind::Text);
        }
        Ok(text)
    }

    pub(super) fn concat(&mut self, operands: &[Value], skips_nulls: bool) -> Result<Value> {
        let mut parts = Vec::new();
        for operand in operands {
            if operand.kind == Kind::Label {
                return unsupported("concatenation in an engine-specific type");
            }
            let mut text = self.convert(operand, Kind::Text)?;
            if skips_nulls && operand.literal.is_none() {
                text = self.build("coalesce({0}, '')", &[&text], Kind::Text)?;
            }
            parts.push(text);
        }
        self.apply(Operation::Concat, &Vec::from_iter(&parts), Kind::Text)
    }

    /// Puts the separator before every part and removes the first one. Unlike `concat_ws`, this
    /// exists on every target and is immutable.
    fn concat_with_separator(&mut self, separator: &Value, parts: &[Value]) -> Result<Value> {
        let Some(length) = separator.as_text().map(|text| text.chars().count()) else {
            return unsupported("concat_ws with a separator that is not a constant");
        };
        let prefixed = parts
            .iter()
            .map(|part| self.concat(&[separator.clone(), part.clone()], false));
        let prefixed = prefixed.collect::<Result<Vec<_>>>()?;
        let joined = self.concat(&prefixed, true)?;
        self.build(
            "substr({, })",
            &[&joined, &Value::integer(length as i64 + 1)],
            Kind::Text,
        )
    }

    fn convert_case(&mut self, value: &Value, upper: bool) -> Result<Value> {
        let text = self.text_argument(value)?;
        let (ascii, native) = if upper {
            (Operation::AsciiUpper, "upper({0})")
        } else {
            (Operation::AsciiLower, "lower({0})")
        };
        // An index serves only queries that contain its expression, and applications write the plain one.
        if self.source.ascii_case_only
            && self.purpose != Some(Purpose::IndexKey)
            && let Ok(template) = self.template(ascii)
        {
            return self.build(template, &[&text], Kind::Text);
        }
        if let Some((from, to)) = self.exact_case_mapping(upper) {
            let folded = self.apply(ascii, &[&text], Kind::Text)?;
            let (from, to) = (
                self.string(&ascii_json(&from))?,
                self.string(&ascii_json(&to))?,
            );
            let name = Value::new(if upper { "upper" } else { "lower" }, Kind::Opaque);
            return self.apply(
                Operation::MapNonAscii,
                &[&folded, &from, &to, &name],
                Kind::Text,
            );
        }
        let mut converted = self.build(native, &[&text], Kind::Text)?;
        if !self.is_same_engine() {
            converted.case_conversion = Some(self.case_conversions.len());
            self.case_conversions.push(true);
        }
        Ok(converted)
    }

    /// Returns the source's non-ASCII letters and their counterparts for a generated column, whose
    /// values must not depend on the target's locale. All text that it reads must agree on them.
    fn exact_case_mapping(&self, upper: bool) -> Option<(String, String)> {
        let (Some(Purpose::Generated(_)), Some((source, target))) = (self.purpose, self.table)
        else {
            return None;
        };
        self.template(Operation::MapNonAscii).ok()?;
        let mut mappings = source
            .columns
            .iter()
            .zip(&target.columns)
            .filter(|(from, to)| from.collation.is_some() && self.columns_read.contains(&to.name))
            .map(|(from, _)| self.from.engine.sql_dialect().case_mapping(from, upper));
        let first = mappings.next()??;
        mappings
            .all(|other| other.as_ref() == Some(&first))
            .then_some(first)
    }

    fn pad(
        &mut self,
        operation: Operation,
        text: &Value,
        length: &Value,
        padding: Option<&Value>,
    ) -> Result<Value> {
        /// The length that fits in an index entry on every engine.
        const INDEXED_CHARS_MAX: i64 = 255;
        let padding = padding
            .map_or(Some(" "), Value::as_text)
            .unwrap_or_default();
        if padding.is_empty() || length.kind != Kind::Integer {
            return unsupported(
                "padding with an empty or variable string, or to a length that is not an integer",
            );
        }
        let mut length = length.clone();
        if !length
            .as_integer()
            .is_some_and(|length| (0..=INDEXED_CHARS_MAX).contains(&length))
        {
            self.require_mutable("padding to a variable or large length")?;
            self.caveat("padding to more than a million characters is NULL on the target");
            let negative = if self.source_is_strict() {
                Value::integer(0)
            } else {
                Value::null()
            };
            length = self.build(
                "(CASE WHEN {0} < 0 THEN {1} WHEN {0} <= 1000000 THEN {0} END)",
                &[&length, &negative],
                Kind::Integer,
            )?;
        }
        let text = self.text_argument(text)?;
        self.apply(
            operation,
            &[&text, &length, &self.string(padding)?],
            Kind::Text,
        )
    }

    fn substring_index(&mut self, text: &Value, delimiter: &Value, count: &Value) -> Result<Value> {
        const FIELDS_MAX: u64 = 16;
        let marker = delimiter.as_text().unwrap_or_default();
        // Occurrences of `::` in `:::` depend on the direction of the search, which varies with the character set.
        let overlaps = marker
            .char_indices()
            .skip(1)
            .any(|(at, _)| marker.starts_with(&marker[at..]));
        if marker.is_empty() {
            return unsupported("substring_index with an empty or variable delimiter");
        }
        if overlaps && !count.is_not_negative {
            self.caveat("the engines find overlapping delimiters differently");
        }
        let text = self.text_argument(text)?;
        let constant = count
            .as_integer()
            .filter(|count| (1..=FIELDS_MAX).contains(&count.unsigned_abs()));
        let (Some(count), Ok(template)) = (constant, self.template(Operation::FieldLength)) else {
            self.require_mutable("substring_index, which is not immutable on every target")?;
            return self.apply(
                Operation::SubstringIndex,
                &[&text, delimiter, count],
                Kind::Text,
            );
        };
        let (direction, cut) = if count < 0 {
            ("reverse({0})", "right({, })")
        } else {
            ("{0}", "left({, })")
        };
        let searched = self.build(direction, &[&text], Kind::Text)?;
        let sought = self.build(direction, &[delimiter], Kind::Text)?;
        let mut lengths = vec![Value::integer(
            (count.abs() - 1) * marker.chars().count() as i64,
        )];
        for field in 1..=count.abs() {
            lengths.push(self.build(
                template,
                &[&searched, &sought, &Value::integer(field)],
                Kind::Integer,
            )?);
        }
        let length = self.build("({ + })", &Vec::from_iter(&lengths), Kind::Integer)?;
        self.build(cut, &[&text, &length], Kind::Text)
    }

    fn length(&mut self, value: &Value, in_bytes: bool) -> Result<Value> {
        let operand = match value.kind {
            Kind::Bytes => value.clone(),
            Kind::PaddedText if !in_bytes => {
                self.apply(Operation::TrimEnd, &[value], Kind::Text)?
            }
            _ => self.text_argument(value)?,
        };
        if in_bytes && operand.has_other_encoding {
            self.caveat("it counts the bytes of text whose encoding changes");
        }
        let length = if in_bytes || operand.kind == Kind::Bytes {
            self.apply(Operation::ByteLength, &[&operand], Kind::Integer)?
        } else {
            let function = self.to.engine.facts().lexis.char_length;
            self.build(&format!("{function}({{0}})"), &[&operand], Kind::Integer)?
        };
        Ok(Value {
            is_not_negative: true,
            ..Value::new(length.sql, Kind::Integer)
        })
    }

    fn substring(&mut self, value: &Value, start: &Value, length: Option<&Value>) -> Result<Value> {
        let is_length = |length: &Value| {
            length.kind == Kind::Integer
                && length.is_not_negative
                && length.as_integer() <= Some(i32::MAX.into())
        };
        if !is_position(start) || !length.is_none_or(is_length) {
            return refuse(
                "it takes a substring whose start may be below 1 or whose length may be negative",
            );
        }
        let text = self.text_argument(value)?;
        let operands = Vec::from_iter([&text, start].into_iter().chain(length));
        self.build("substr({, })", &operands, Kind::Text)
    }
}

/// Writes text as a JSON string that is valid in every encoding.
fn ascii_json(text: &str) -> String {
    let escapes = String::from_iter(text.encode_utf16().map(|unit| format!("\\u{unit:04x}")));
    format!("\"{escapes}\"")
}

fn is_position(value: &Value) -> bool {
    value
        .as_integer()
        .is_some_and(|position| (1..=i32::MAX.into()).contains(&position))
}
