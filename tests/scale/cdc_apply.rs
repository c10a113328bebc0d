//! Round trips and table scans of the CDC applier.
