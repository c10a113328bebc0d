//! Tests of the limits and of the rules that need no server.
