//! Copying many small tables in one partition.
