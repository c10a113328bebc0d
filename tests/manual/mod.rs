//! Runs the commands shown in the documentation.

mod readme;
