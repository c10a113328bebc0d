//! Batched tasks, overlapping phases and planner statistics.
