//! Copying PostgreSQL tables by page ranges.
