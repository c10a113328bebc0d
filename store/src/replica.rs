//! One member's copy of the replicated state, as its log entries and snapshots build it.
//!
//! Invariants:
//!
//! - A change takes effect whole or not at all, and only on the state from which it was computed.
//! - State of an older format stays in that format until a leader's converted state replaces it. Old
//!   entries that are committed late are thus applied as the old release would have applied them, and
//!   an interrupted conversion changes nothing.

use std::sync::OnceLock;

use bytes::Bytes;
use control::record::Change;
use control::state::State;

use crate::compression::{compress, decompress};
use crate::document;
use crate::migrations::{decode_state, migrate};
use crate::{ChangePart, FORMAT, LogRecord, StoreError, check_format};
use common::stored::document::Document;

/// Maximum size of the change data in one log entry.
const PART_BYTES_MAX: usize = 1 << 20;
/// The first byte of a snapshot's header, a MessagePack array of two items. Format 1 had no header.
const HEADER_MARKER: u8 = 0x92;

/// The replicated state at one log index.
#[derive(Clone)]
pub struct Replica {
    stored: Stored,
    /// The parts of an incomplete change that have arrived.
    pending: Vec<u8>,
}

#[derive(Clone)]
enum Stored {
    Current(Box<State>),
    /// State of an older format, and its conversion once a reader has needed it.
    Older(Box<Older>, OnceLock<Result<Box<State>, StoreError>>),
}

#[derive(Clone)]
enum Older {
    Commands(Box<format1::Replay>),
    Records { format: u32, state: Document },
}

impl Default for Replica {
    /// A log may begin with entries of any format, so an empty state has the oldest.
    fn default() -> Replica {
        Replica {
            stored: Older::Commands(Box::default()).into(),
            pending: Vec::new(),
        }
    }
}

impl From<Older> for Stored {
    fn from(older: Older) -> Stored {
        Stored::Older(Box::new(older), OnceLock::new())
    }
}

impl From<State> for Replica {
    fn from(state: State) -> Replica {
        Replica {
            stored: Stored::Current(Box::new(state)),
            pending: Vec::new(),
        }
    }
}

impl Older {
    fn convert(&self) -> Result<Box<State>, StoreError> {
        let state = match self {
            Older::Commands(replay) => migrate(1, document::decode(&replay.to_snapshot())?),
            Older::Records { format, state } => migrate(*format, state.clone()),
        };
        state.map(Box::new)
    }
}

impl Replica {
    /// Returns the state in its live types. Fails if state of an older format cannot be converted.
    pub fn state(&self) -> Result<&State, StoreError> {
        match &self.stored {
            Stored::Current(state) => Ok(state),
            Stored::Older(older, converted) => {
                let converted = converted.get_or_init(|| older.convert());
                converted.as_deref().map_err(Clone::clone)
            }
        }
    }

    /// Returns a copy of the state for the leader to change.
    pub fn draft(&self) -> Result<Draft, StoreError> {
        let state = self.state()?.clone();
        let base = matches!(self.stored, Stored::Current(_)).then(|| state.clone());
        Ok(Draft { state, base })
    }

    /// Applies the log entry at `index`. Returns false if the entry was ignored because another came
    /// between it and the state from which it was computed. After an error, the replica is unusable.
    ///
    /// `own` is the leader's last change, which it need not decode again.
    pub fn apply(
        &mut self,
        index: u64,
        record: LogRecord,
        own: Option<&PreparedChange>,
    ) -> Result<bool, StoreError> {
        let part = match record {
            LogRecord::Format1(proposal) => return self.replay(*proposal).map(|()| true),
            LogRecord::Change(part) => part,
        };
        check_format(part.format)?;
        if part.after + 1 != index {
            return Ok(false);
        }
        if part.is_first {
            self.pending.clear();
        }
        self.pending.extend_from_slice(&part.data);
        if part.is_last {
            let data = std::mem::take(&mut self.pending);
            match own.filter(|own| own.last_index == index && own.data == data) {
                Some(own) => self.stored = Stored::Current(Box::new(own.state.clone())),
                None => self.merge(part.format, &data)?,
            }
        }
        Ok(true)
    }

    fn replay(&mut self, proposal: format1::Proposal) -> Result<(), StoreError> {
        if let Stored::Older(older, converted) = &mut self.stored
            && let Older::Commands(replay) = older.as_mut()
        {
            replay.apply(proposal);
            converted.take();
            return Ok(());
        }
        Err(StoreError::invalid(
            "an entry of format 1 follows a newer one",
        ))
    }

    fn merge(&mut self, format: u32, data: &[u8]) -> Result<(), StoreError> {
        let change = rmp_serde::from_slice(&decompress(data)?).map_err(StoreError::invalid)?;
        match (&mut self.stored, change) {
            (stored, Change::Put(state)) => *stored = Stored::decode(format, &state)?,
            (Stored::Current(state), change) if format == FORMAT => {
                state.apply_change(change).map_err(StoreError::invalid)?;
            }
            (Stored::Older(older, converted), change) => match older.as_mut() {
                Older::Records { format: own, state } if *own == format => {
                    document::merge(state, change)?;
                    converted.take();
                }
                _ => {
                    return Err(StoreError::invalid(
                        "a change precedes its format's first state",
                    ));
                }
            },
            _ => return Err(StoreError::invalid("a change has an outdated format")),
        }
        Ok(())
    }

    /// Encodes a snapshot: the format and the pending parts, followed by the state.
    pub fn to_snapshot(&self) -> Vec<u8> {
        let (format, state) = match &self.stored {
            Stored::Current(state) => (FORMAT, encode(state)),
            Stored::Older(older, _) => match older.as_ref() {
                Older::Commands(replay) => (1, replay.to_snapshot()),
                Older::Records { format, state } => (*format, document::encode(state)),
            },
        };
        let mut snapshot = encode(&(format, Bytes::copy_from_slice(&self.pending)));
        snapshot.extend(state);
        compress(snapshot)
    }

    /// Decodes a snapshot of any format up to [`FORMAT`].
    pub fn from_snapshot(snapshot: &[u8]) -> Result<Replica, StoreError> {
        let data = decompress(snapshot)?;
        let mut state: &[u8] = &data;
        let (format, pending): (u32, Bytes) = match state.first() {
            Some(&HEADER_MARKER) => {
                rmp_serde::from_read(&mut state).map_err(StoreError::invalid)?
            }
            _ => (1, Bytes::new()),
        };
        Ok(Replica {
            stored: Stored::decode(format, state)?,
            pending: pending.into(),
        })
    }
}

impl Stored {
    fn decode(format: u32, state: &[u8]) -> Result<Stored, StoreError> {
        check_format(format)?;
        Ok(match format {
            FORMAT => Stored::Current(Box::new(decode_state(state)?)),
            1 => {
                let replay = format1::Replay::from_snapshot(state).map_err(StoreError::invalid)?;
                Older::Commands(Box::new(replay)).into()
            }
            _ => {
                let state = document::decode(state)?;
                Older::Records { format, state }.into()
            }
        })
    }
}

/// The leader's working copy of the state.
pub struct Draft {
    pub state: State,
    /// The state before any change. `None` if it is stored in an older format, and must be replaced.
    base: Option<State>,
}

impl Draft {
    /// Encodes the changes made to the draft, which was taken at log index `after`.
    pub fn prepare(self, after: u64) -> PreparedChange {
        let change = match &self.base {
            Some(base) => self.state.change_since(base),
            None => Change::put(&self.state),
        };
        let data = Bytes::from(compress(encode(&change)));
        PreparedChange {
            last_index: after + data.len().div_ceil(PART_BYTES_MAX) as u64,
            after,
            data,
            state: self.state,
        }
    }
}

/// An encoded change, and the state that results from it.
pub struct PreparedChange {
    after: u64,
    last_index: u64,
    data: Bytes,
    state: State,
}

impl PreparedChange {
    /// Returns the entries to append. Append each one only after its predecessor was applied, and stop
    /// at one that is ignored.
    pub fn records(&self) -> impl Iterator<Item = LogRecord> + Send {
        let parts = (self.after..).zip(self.data.chunks(PART_BYTES_MAX));
        parts.map(|(after, part)| {
            LogRecord::Change(ChangePart {
                format: FORMAT,
                after,
                is_first: after == self.after,
                is_last: after + 1 == self.last_index,
                data: self.data.slice_ref(part),
            })
        })
    }
}

fn encode(value: &impl serde::Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("stored types are serializable")
}
