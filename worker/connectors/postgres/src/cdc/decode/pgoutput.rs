//! Parses the messages of the `pgoutput` plugin, protocol version 1, without copying values. The
//! parser is independent of the job's tables.

use common::base::error_code::Code;
use connector_base::{Error, Result};

/// A relation or row change message. The replication client delivers Begin, Commit and logical
/// messages as separate events.
#[derive(Debug)]
pub(crate) enum PgOutputMessage<'a> {
    Relation(RelationMessage),
    Insert {
        relation: u32,
        new: &'a [u8],
    },
    Update {
        relation: u32,
        old: Option<OldTupleKind>,
        /// The old tuple, if any, followed by the new tuple.
        tuples: &'a [u8],
    },
    Delete {
        relation: u32,
        old: OldTupleKind,
        tuple: &'a [u8],
    },
    Truncate {
        relations: Vec<u32>,
    },
    Type(u32, LoggedType),
    /// A message that Sterna ignores, such as Origin.
    Other,
}

/// The name of a user-defined type at this point in the WAL, or for a domain that of its base type.
#[derive(Debug)]
pub(crate) struct LoggedType {
    pub is_builtin: bool,
    pub name: String,
}

/// The extent of the old row in an update or delete: the replica identity key or the full row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldTupleKind {
    Key,
    Full,
}

/// A Relation message: the definition of a table at this point in the WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RelationMessage {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    pub columns: Vec<RelationColumn>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RelationColumn {
    pub name: String,
    /// True if the column is part of the replica identity.
    pub is_identity: bool,
    pub type_oid: u32,
    pub modifier: i32,
}

/// One value of a tuple. Text is given as a byte range of the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TupleValue {
    Null,
    /// An unchanged TOAST value, which the WAL omits.
    Unchanged,
    Text {
        start: usize,
        end: usize,
    },
}

/// Parses one message. Fails on an unknown message type.
pub(crate) fn parse(data: &[u8]) -> Result<PgOutputMessage<'_>> {
    let mut rest = MessageCursor(data);
    Ok(match rest.read_u8()? {
        b'R' => PgOutputMessage::Relation(parse_relation(&mut rest)?),
        b'I' => {
            let relation = rest.read_u32()?;
            match rest.read_u8()? {
                b'N' => PgOutputMessage::Insert {
                    relation,
                    new: rest.0,
                },
                other => return Err(unknown_type("Insert tuple", other)),
            }
        }
        b'U' => {
            let relation = rest.read_u32()?;
            let old = match rest.read_u8()? {
                b'K' => Some(OldTupleKind::Key),
                b'O' => Some(OldTupleKind::Full),
                b'N' => None,
                other => return Err(unknown_type("Update tuple", other)),
            };
            PgOutputMessage::Update {
                relation,
                old,
                tuples: rest.0,
            }
        }
        b'D' => {
            let relation = rest.read_u32()?;
            let old = match rest.read_u8()? {
                b'K' => OldTupleKind::Key,
                b'O' => OldTupleKind::Full,
                other => return Err(unknown_type("Delete tuple", other)),
            };
            PgOutputMessage::Delete {
                relation,
                old,
                tuple: rest.0,
            }
        }
        b'T' => {
            let count = rest.read_u32()?;
            // Skip the CASCADE and RESTART IDENTITY flags: all affected tables are listed, and
            // sequences are not replicated.
            rest.read_u8()?;
            let relations: Result<Vec<u32>> = (0..count).map(|_| rest.read_u32()).collect();
            PgOutputMessage::Truncate {
                relations: relations?,
            }
        }
        b'Y' => {
            let oid = rest.read_u32()?;
            let is_builtin = rest.read_cstring()?.is_empty();
            let name = rest.read_cstring()?;
            PgOutputMessage::Type(oid, LoggedType { is_builtin, name })
        }
        b'O' | b'M' => PgOutputMessage::Other,
        other => return Err(unknown_type("message", other)),
    })
}

/// Parses the tuple at the start of `data` into `values`, and returns its length in bytes.
pub(crate) fn parse_tuple(data: &[u8], values: &mut Vec<TupleValue>) -> Result<usize> {
    values.clear();
    let mut rest = MessageCursor(data);
    let columns = rest.read_u16()?;
    for _ in 0..columns {
        values.push(match rest.read_u8()? {
            b'n' => TupleValue::Null,
            b'u' => TupleValue::Unchanged,
            b't' => {
                let length = rest.read_u32()? as usize;
                let start = data.len() - rest.0.len();
                rest.take(length)?;
                let end = start + length;
                TupleValue::Text { start, end }
            }
            other => return Err(unknown_type("column value", other)),
        });
    }
    Ok(data.len() - rest.0.len())
}

/// Parses the `N` marker and the new tuple that follow an update's old tuple, and returns their
/// length in bytes.
pub(crate) fn parse_new_tuple(data: &[u8], values: &mut Vec<TupleValue>) -> Result<usize> {
    let mut rest = MessageCursor(data);
    match rest.read_u8()? {
        b'N' => Ok(parse_tuple(rest.0, values)? + 1),
        other => Err(unknown_type("Update tuple", other)),
    }
}

fn parse_relation(rest: &mut MessageCursor<'_>) -> Result<RelationMessage> {
    let oid = rest.read_u32()?;
    let schema = rest.read_cstring()?;
    let name = rest.read_cstring()?;
    // Skip the replica identity setting, because each column has its own flag.
    rest.read_u8()?;
    let count = rest.read_u16()?;
    let mut columns = Vec::with_capacity(usize::from(count));
    for _ in 0..count {
        let is_identity = rest.read_u8()? & 1 == 1;
        columns.push(RelationColumn {
            name: rest.read_cstring()?,
            is_identity,
            type_oid: rest.read_u32()?,
            modifier: rest.read_u32()? as i32,
        });
    }
    let schema = match schema.as_str() {
        "" => "pg_catalog".to_owned(),
        _ => schema,
    };
    Ok(RelationMessage {
        oid,
        schema,
        name,
        columns,
    })
}

/// The unread remainder of a message.
struct MessageCursor<'a>(&'a [u8]);

impl<'a> MessageCursor<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        if length > self.0.len() {
            return Err(malformed_message("the message is truncated"));
        }
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest;
        Ok(taken)
    }

    fn read_u8(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    fn read_u16(&mut self) -> Result<u16> {
        let bytes = self.take(2)?;
        Ok(u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    fn read_u32(&mut self) -> Result<u32> {
        let bytes = self.take(4)?;
        Ok(u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    }

    fn read_cstring(&mut self) -> Result<String> {
        let end = self.0.iter().position(|byte| *byte == 0);
        let text = self.take(end.ok_or_else(|| malformed_message("unterminated string"))?)?;
        let text = String::from_utf8_lossy(text).into_owned();
        self.take(1)?;
        Ok(text)
    }
}

fn malformed_message(why: &str) -> Error {
    let what = format!("cannot parse a pgoutput message from the replication stream: {why}");
    Error::permanent(Code::SourceFailed, what)
}

fn unknown_type(subject: &str, letter: u8) -> Error {
    malformed_message(&format!("unknown {subject} type {:?}", char::from(letter)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Assembles a test message from its parts. Integers must be big-endian.
    fn build_message(parts: &[&[u8]]) -> Vec<u8> {
        parts.concat()
    }

    #[test]
    fn tuple_values_have_correct_ranges() {
        let data = build_message(&[b"\0\x03", b"n", b"u", b"t\0\0\0\x02ab", b"rest"]);
        let mut values = Vec::new();
        assert_eq!(parse_tuple(&data, &mut values).expect("whole"), 11);
        let text = TupleValue::Text { start: 9, end: 11 };
        assert_eq!(values, [TupleValue::Null, TupleValue::Unchanged, text]);
    }

    #[test]
    fn truncated_or_unknown_messages_are_errors() {
        let message = build_message(&[b"U\0\0\0\x01K", b"\0\x01t\0\0\0\x01a", b"N", b"\0\x01n"]);
        let PgOutputMessage::Update { old, tuples, .. } = parse(&message).expect("an update")
        else {
            unreachable!("an update");
        };
        assert_eq!(old, Some(OldTupleKind::Key));
        let mut values = Vec::new();
        let length = parse_tuple(tuples, &mut values).expect("the old tuple should parse");
        assert_eq!(
            parse_new_tuple(&tuples[length..], &mut values).expect("the new tuple should parse"),
            4
        );
        assert!(parse_tuple(&tuples[..4], &mut values).is_err());
        assert!(parse(b"S").is_err() && parse(b"").is_err());
        assert!(parse_tuple(b"\0\x01b\0\0\0\0", &mut values).is_err());
    }

    #[test]
    fn truncate_lists_all_relations() {
        let data = build_message(&[b"T\0\0\0\x02\x03", b"\0\0\0\x07", b"\0\0\0\x08"]);
        match parse(&data).expect("a truncate") {
            PgOutputMessage::Truncate { relations } => assert_eq!(relations, [7, 8]),
            other => unreachable!("{other:?}"),
        }
    }
}
