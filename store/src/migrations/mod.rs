//! Converts the stored state of an older format to the live types, one format at a time.
//!
//! A leader logs the whole converted state with its first change. Other members convert only for
//! their own readers, so a migration need not give the same result in every release.

mod format1_extensions;
mod format1_job_layout;
mod format1_job_values;
mod format1_scheduling;
mod format1_tables;
mod from_format1;

use control::state::State;

use crate::document;
use crate::{FORMAT, StoreError};
use common::stored::document::Document;

/// The step at position n converts format n + 1 to the next format. The values that other stored
/// documents embed too have their steps in [`common::stored`].
const STEPS: [fn(&mut Document); FORMAT as usize - 1] = [from_format1::migrate];

pub(crate) fn migrate(format: u32, mut stored: Document) -> Result<State, StoreError> {
    let steps = (1..).zip(STEPS.into_iter().zip(common::stored::STEPS));
    for (_, (of_state, of_values)) in steps.filter(|(from, _)| *from >= format) {
        of_state(&mut stored);
        of_values(&mut stored);
    }
    let encoded = document::encode(&stored);
    drop(stored);
    decode_state(&encoded)
}

/// Decodes state of the current format.
pub(crate) fn decode_state(data: &[u8]) -> Result<State, StoreError> {
    let mut state: State = rmp_serde::from_slice(data).map_err(StoreError::invalid)?;
    state.reindex();
    Ok(state)
}
