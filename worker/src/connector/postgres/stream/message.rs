//! Parses the messages of the `pgoutput` plugin, protocol version 1, without copying values. The
//! parser is independent of the job's tables.

use common::code::Code;

use crate::connector::{Error, Result};

/// A relation or row change message. The replication client delivers Begin, Commit and logical
/// messages as separate events.
#[derive(Debug)]
pub enum Message<'a> {
    Relation(Relation),
    Insert {
        relation: u32,
        new: &'a [u8],
    },
    Update {
        relation: u32,
        old: Option<Old>,
        /// The old tuple, if any, followed by the new tuple.
        tuples: &'a [u8],
    },
    Delete {
        relation: u32,
        old: Old,
        tuple: &'a [u8],
    },
    Truncate {
        relations: Vec<u32>,
    },
    /// A message that Sterna ignores, such as Type or Origin.
    Other,
}

/// The extent of the old row in an update or delete: the replica identity key or the full row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Old {
    Key,
    Whole,
}

/// A Relation message: the definition of a table at this point in the WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relation {
    pub oid: u32,
    pub schema: String,
    pub name: String,
    pub columns: Vec<RelationColumn>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelationColumn {
    pub name: String,
    /// True if the column is part of the replica identity.
    pub is_identity: bool,
    pub type_oid: u32,
    pub modifier: i32,
}

/// One value of a tuple. Text is given as a byte range of the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Null,
    /// An unchanged TOAST value, which the WAL omits.
    Unchanged,
    Text {
        start: usize,
        end: usize,
    },
}

/// Parses one message. Fails on an unknown message type.
pub fn parse(data: &[u8]) -> Result<Message<'_>> {
    let mut rest = Bytes(data);
    Ok(match rest.byte()? {
        b'R' => Message::Relation(relation(&mut rest)?),
        b'I' => {
            let relation = rest.number()?;
            match rest.byte()? {
                b'N' => Message::Insert {
                    relation,
                    new: rest.0,
                },
                other => return Err(unknown("Insert tuple", other)),
            }
        }
        b'U' => {
            let relation = rest.number()?;
            let old = match rest.byte()? {
                b'K' => Some(Old::Key),
                b'O' => Some(Old::Whole),
                b'N' => None,
                other => return Err(unknown("Update tuple", other)),
            };
            Message::Update {
                relation,
                old,
                tuples: rest.0,
            }
        }
        b'D' => {
            let relation = rest.number()?;
            let old = match rest.byte()? {
                b'K' => Old::Key,
                b'O' => Old::Whole,
                other => return Err(unknown("Delete tuple", other)),
            };
            Message::Delete {
                relation,
                old,
                tuple: rest.0,
            }
        }
        b'T' => {
            let count = rest.number()?;
            // Skip the CASCADE and RESTART IDENTITY flags: all affected tables are listed, and
            // sequences are not replicated.
            rest.byte()?;
            let relations: Result<Vec<u32>> = (0..count).map(|_| rest.number()).collect();
            Message::Truncate {
                relations: relations?,
            }
        }
        b'Y' | b'O' | b'M' => Message::Other,
        other => return Err(unknown("message", other)),
    })
}

/// Parses the tuple at the start of `data` into `places`, and returns its length in bytes.
pub fn tuple(data: &[u8], places: &mut Vec<Place>) -> Result<usize> {
    places.clear();
    let mut rest = Bytes(data);
    let columns = rest.short()?;
    for _ in 0..columns {
        places.push(match rest.byte()? {
            b'n' => Place::Null,
            b'u' => Place::Unchanged,
            b't' => {
                let length = rest.number()? as usize;
                let start = data.len() - rest.0.len();
                rest.take(length)?;
                let end = start + length;
                Place::Text { start, end }
            }
            other => return Err(unknown("column value", other)),
        });
    }
    Ok(data.len() - rest.0.len())
}

/// Parses the `N` marker and the new tuple that follow an update's old tuple, and returns their
/// length in bytes.
pub fn new_tuple(data: &[u8], places: &mut Vec<Place>) -> Result<usize> {
    let mut rest = Bytes(data);
    match rest.byte()? {
        b'N' => Ok(tuple(rest.0, places)? + 1),
        other => Err(unknown("Update tuple", other)),
    }
}

fn relation(rest: &mut Bytes<'_>) -> Result<Relation> {
    let oid = rest.number()?;
    let schema = rest.text()?;
    let name = rest.text()?;
    // Skip the replica identity setting, because each column has its own flag.
    rest.byte()?;
    let count = rest.short()?;
    let mut columns = Vec::with_capacity(usize::from(count));
    for _ in 0..count {
        let is_identity = rest.byte()? & 1 == 1;
        columns.push(RelationColumn {
            name: rest.text()?,
            is_identity,
            type_oid: rest.number()?,
            modifier: rest.number()? as i32,
        });
    }
    let schema = match schema.as_str() {
        "" => "pg_catalog".to_owned(),
        _ => schema,
    };
    Ok(Relation {
        oid,
        schema,
        name,
        columns,
    })
}

/// The unread remainder of a message.
struct Bytes<'a>(&'a [u8]);

impl<'a> Bytes<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        if length > self.0.len() {
            return Err(broken("the message is truncated"));
        }
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest;
        Ok(taken)
    }

    fn byte(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    fn short(&mut self) -> Result<u16> {
        let bytes = self.take(2)?;
        Ok(u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    fn number(&mut self) -> Result<u32> {
        let bytes = self.take(4)?;
        Ok(u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    }

    fn text(&mut self) -> Result<String> {
        let end = self.0.iter().position(|byte| *byte == 0);
        let text = self.take(end.ok_or_else(|| broken("unterminated string"))?)?;
        let text = String::from_utf8_lossy(text).into_owned();
        self.take(1)?;
        Ok(text)
    }
}

fn broken(why: &str) -> Error {
    let what = format!("cannot parse a pgoutput message from the replication stream: {why}");
    Error::permanent(Code::SourceFailed, what)
}

fn unknown(of: &str, letter: u8) -> Error {
    broken(&format!("unknown {of} type {:?}", char::from(letter)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Assembles a test message from its parts. Integers must be big-endian.
    fn bytes(parts: &[&[u8]]) -> Vec<u8> {
        parts.concat()
    }

    #[test]
    fn cells_are_found_where_they_are() {
        let data = bytes(&[b"\0\x03", b"n", b"u", b"t\0\0\0\x02ab", b"rest"]);
        let mut places = Vec::new();
        assert_eq!(tuple(&data, &mut places).expect("whole"), 11);
        let text = Place::Text { start: 9, end: 11 };
        assert_eq!(places, [Place::Null, Place::Unchanged, text]);
    }

    #[test]
    fn what_is_cut_off_or_unknown_is_an_error() {
        let whole = bytes(&[b"U\0\0\0\x01K", b"\0\x01t\0\0\0\x01a", b"N", b"\0\x01n"]);
        let Message::Update { old, tuples, .. } = parse(&whole).expect("an update") else {
            unreachable!("an update");
        };
        assert_eq!(old, Some(Old::Key));
        let mut places = Vec::new();
        let length = tuple(tuples, &mut places).expect("the old tuple should parse");
        assert_eq!(
            new_tuple(&tuples[length..], &mut places).expect("the new tuple should parse"),
            4
        );
        assert!(tuple(&tuples[..4], &mut places).is_err());
        assert!(parse(b"S").is_err() && parse(b"").is_err());
        assert!(tuple(b"\0\x01b\0\0\0\0", &mut places).is_err());
    }

    #[test]
    fn a_truncate_names_all_its_tables() {
        let data = bytes(&[b"T\0\0\0\x02\x03", b"\0\0\0\x07", b"\0\0\0\x08"]);
        match parse(&data).expect("a truncate") {
            Message::Truncate { relations } => assert_eq!(relations, [7, 8]),
            other => unreachable!("{other:?}"),
        }
    }
}
