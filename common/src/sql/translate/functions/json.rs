//! Extracts a value from a JSON column at a constant path. A target that keeps the document's text
//! reproduces MySQL and MariaDB. Other pairs of engines agree only on strings, and have a caveat.

use sqlparser::ast::{BinaryOperator as B, Expr};

use super::call_arguments;
use crate::engine::sql_dialect::{Collation, Function, JsonFunction, Operation, Typing};
use crate::engine::value_storage::SpecialType;
use crate::schema::CanonicalType;
use crate::sql::translate::context::Context;
use crate::sql::translate::expression::without_parentheses;
use crate::sql::translate::value::{Kind, Value};
use crate::sql::translate::{Purpose, Result, refuse, unsupported};

const UNUSUAL_DOCUMENTS: &str =
    "JSON extraction can differ for a repeated or escaped key, and can fail for a string with NUL";

enum Step {
    Key(String),
    Index(u16),
}

fn key_step(key: &str) -> Option<Step> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_- .:@/".contains(c);
    (!key.is_empty() && key.chars().all(is_plain)).then(|| Step::Key(key.to_owned()))
}

/// Parses a path without wildcards, such as `$.a."b c"[0]`.
fn parse_path(path: &str) -> Option<Vec<Step>> {
    let (mut steps, mut rest) = (Vec::new(), path.strip_prefix('$')?);
    while !rest.is_empty() {
        let text;
        if let Some(inner) = rest.strip_prefix('[') {
            (text, rest) = inner.split_once(']')?;
            steps.push(Step::Index(text.parse().ok()?));
            continue;
        }
        let key = rest.strip_prefix('.')?;
        (text, rest) = match key.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => key.split_at(key.find(['.', '[', ' ']).unwrap_or(key.len())),
        };
        steps.push(key_step(text)?);
    }
    Some(steps)
}

impl<'a> Context<'a> {
    pub(crate) fn json_call(
        &mut self,
        function: JsonFunction,
        arguments: &[&'a Expr],
    ) -> Result<Value> {
        if let (JsonFunction::Unquote, &[argument]) = (function, arguments)
            && let Expr::Function(call) = without_parentheses(argument)
            && self
                .from
                .engine
                .sql_dialect()
                .function(&call.name.to_string(), 2)
                == Some(Function::Json(JsonFunction::Document))
            && let Some(inner) = call_arguments(call)
        {
            return self.json_call(JsonFunction::Text, &inner);
        }
        let &[mut document, path] = arguments else {
            return unsupported("a JSON function with these arguments");
        };
        let mut paths = vec![path];
        while let Expr::BinaryOp {
            left,
            op: B::Arrow,
            right,
        } = without_parentheses(document)
        {
            paths.push(right);
            document = left;
        }
        let mut steps = Vec::new();
        for path in paths.into_iter().rev() {
            steps.extend(self.json_path(path)?);
        }
        let document = self.expr(document)?;
        let mut value = self.extract_json(function, &document, &steps)?;
        value.source_collation = Some(match self.source.typing {
            Typing::Coercing => Collation {
                is_insensitive: false,
                ..self.source.literal_collation
            },
            _ => self.source.literal_collation,
        });
        value.target_collation = Some(self.target.literal_collation);
        Ok(value)
    }

    fn json_path(&mut self, path: &'a Expr) -> Result<Vec<Step>> {
        let value = self.expr(path)?;
        let steps = match (value.as_text(), value.as_integer()) {
            (Some(text), _) if text.starts_with('$') && !self.source_is_strict() => {
                parse_path(text)
            }
            (Some(key), _) if self.source.typing != Typing::Coercing => {
                key_step(key).map(|step| vec![step])
            }
            (_, Some(index)) => u16::try_from(index)
                .ok()
                .map(|index| vec![Step::Index(index)]),
            _ => None,
        };
        steps.map_or_else(|| unsupported(format!("the JSON path {path}")), Ok)
    }

    fn extract_json(
        &mut self,
        function: JsonFunction,
        document: &Value,
        steps: &[Step],
    ) -> Result<Value> {
        use CanonicalType as T;
        let pair = document.pair().filter(|pair| {
            (pair.source.canonical == T::Json || self.source_is_dynamic())
                && matches!(pair.target.canonical, T::Json | T::Text { .. })
        });
        let Some(pair) = pair else {
            return refuse(format!(
                "it extracts from {document}, which is not a JSON column"
            ));
        };
        // The value may be too long for an index entry.
        if matches!(
            self.purpose,
            Some(Purpose::IndexKey | Purpose::UniqueKey | Purpose::IndexPredicate)
        ) {
            return unsupported("JSON extraction in an index");
        }
        let has_steps = self.template(Operation::JsonMember).is_ok();
        let is_coercing = self.source.typing == Typing::Coercing;
        let special = self.to.engine.dialect().values().special_type(&pair.target);
        if !has_steps || !is_coercing || special == Some(SpecialType::DecodedJson) {
            self.caveat("the engines write extracted JSON values other than strings differently");
        }
        self.notes.insert(UNUSUAL_DOCUMENTS.to_owned());
        if !has_steps {
            return self.extract_at_path(function, document, steps);
        }
        let mut found = self.apply(Operation::ToJson, &[document], Kind::Opaque)?;
        for step in steps {
            let (operation, selector) = match step {
                Step::Key(key) => (Operation::JsonMember, self.string(key)?),
                Step::Index(0) if is_coercing => (Operation::JsonFirst, Value::null()),
                Step::Index(index) => (Operation::JsonMember, Value::integer((*index).into())),
            };
            found = self.apply(operation, &[&found, &selector], Kind::Opaque)?;
        }
        let found = self.apply(Operation::FromJson, &[&found], Kind::Opaque)?;
        let text = match function {
            JsonFunction::Document => {
                return self.apply(Operation::JsonSpaced, &[&found], Kind::Opaque);
            }
            JsonFunction::Scalar => self.apply(Operation::JsonScalar, &[&found], Kind::Text)?,
            _ => {
                let other = match self.source.typing {
                    Typing::Coercing => self.apply(Operation::JsonSpaced, &[&found], Kind::Text)?,
                    _ => {
                        let text = self.apply(Operation::ToText, &[&found], Kind::Text)?;
                        self.build("nullif({0}, 'null')", &[&text], Kind::Text)?
                    }
                };
                self.apply(Operation::JsonStringOr, &[&found, &other], Kind::Text)?
            }
        };
        Ok(Value {
            is_json_text: is_coercing,
            ..text
        })
    }

    fn extract_at_path(
        &mut self,
        function: JsonFunction,
        document: &Value,
        steps: &[Step],
    ) -> Result<Value> {
        if function == JsonFunction::Document {
            return unsupported("extracting a JSON document");
        }
        let path = String::from_iter(steps.iter().map(|step| match step {
            Step::Key(key) => format!(".\"{key}\""),
            Step::Index(index) => format!("[{index}]"),
        }));
        let path = self.string(&format!("${path}"))?;
        self.apply(Operation::JsonTextAtPath, &[document, &path], Kind::Text)
    }
}
