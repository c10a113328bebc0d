//! Generates the JSON Schema of job files from the table of keys that the parser accepts. It covers
//! keys, types and choices; the parser also checks the syntax and the combinations of values.

use serde_json::{Value, json};

use super::accepted_keys::{JOB, Key, Section, ValueType, WhenAbsent};

/// Renders the schema in draft 7, which editors support most widely.
pub fn render_json_schema() -> String {
    let mut schema = section_schema(&JOB);
    schema["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    schema["title"] = json!("Sterna job file");
    schema["properties"]["version"]["const"] = json!(super::JOB_FILE_VERSION);
    // A list of members replaces the URL of its side.
    let sides = [("source", "sources"), ("target", "shards")].map(|(side, list)| {
        schema["properties"][side]["required"] = json!([]);
        let single = json!({ "required": [side], "properties": { side: { "required": ["url"] } } });
        json!({ "oneOf": [single, { "required": [list] }] })
    });
    schema["required"] = json!(["name"]);
    schema["allOf"] = json!(sides);
    format!("{schema:#}\n")
}

fn section_schema(section: &Section) -> Value {
    let properties = Value::from_iter(section.keys.iter().map(|key| (key.name, key_schema(key))));
    let required = section
        .keys
        .iter()
        .filter(|key| matches!(key.when_absent, WhenAbsent::Required));
    json!({
        "type": "object",
        "properties": properties,
        "required": Value::from_iter(required.map(|key| key.name)),
        "additionalProperties": false,
    })
}

fn key_schema(key: &Key) -> Value {
    let text = json!({ "type": "string" });
    let list = |items: Value| json!({ "type": "array", "items": items });
    let text_or = |section| json!({ "anyOf": [text, section_schema(section)] });
    let mut schema = match key.value_type {
        ValueType::Boolean => json!({ "type": "boolean" }),
        ValueType::Integer => json!({ "type": "integer" }),
        ValueType::Text(_) => text,
        ValueType::Texts(_) => list(text),
        ValueType::Choice(names) => json!({ "enum": names() }),
        ValueType::ShardValue => json!({ "type": ["integer", "string"] }),
        ValueType::ShardValues => list(json!({ "type": ["integer", "string"] })),
        ValueType::StringMap => json!({ "type": "object", "additionalProperties": text }),
        ValueType::Thresholds => json!({
            "type": ["string", "object"],
            "additionalProperties": { "type": ["string", "number"] },
        }),
        ValueType::Table(_, section) => section_schema(section),
        ValueType::Tables(section) => list(section_schema(section)),
        ValueType::TextOrTable(_, section) => text_or(section),
        ValueType::TextsOrTables(section) => list(text_or(section)),
    };
    schema["description"] = json!(key.meaning);
    schema["default"] = match key.when_absent {
        WhenAbsent::Required | WhenAbsent::Unset => return schema,
        WhenAbsent::Bool(value) => json!(value),
        WhenAbsent::Int(value) => json!(value),
        WhenAbsent::Text(value) => json!(value),
    };
    schema
}
