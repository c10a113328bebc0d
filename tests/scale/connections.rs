//! Connection reuse, keepalive, compression and the connection budget.
