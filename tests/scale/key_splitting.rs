//! Splitting MySQL and SQLite tables by key and by hash.
