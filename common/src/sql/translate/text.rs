//! String functions. Positions and lengths must be in the range in which the engines agree.

use super::context::Context;
use super::value::{Kind, Value};
use super::{Purpose, Result, refuse, unsupported};
use crate::engine::sql_dialect::{Operation, Storage, TextFunction};

impl Context<'_> {
    pub fn text_function(&mut self, function: TextFunction, arguments: &[Value]) -> Result<Value> {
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

    pub fn concat(&mut self, operands: &[Value], skips_nulls: bool) -> Result<Value> {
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
        let mut converted = self.build(native, &[&text], Kind::Text)?;
        if !self.is_same_engine() {
            converted.case_conversion = Some(self.case_conversions.len());
            self.case_conversions.push(true);
        }
        Ok(converted)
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

fn is_position(value: &Value) -> bool {
    value
        .as_integer()
        .is_some_and(|position| (1..=i32::MAX.into()).contains(&position))
}
