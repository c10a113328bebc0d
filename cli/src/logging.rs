//! Sets up logging, which always goes to stderr. `STERNA_LOG` sets the filter, such as
//! `info,openraft=warn`, and `STERNA_LOG_FORMAT=json` selects JSON lines.

use std::fmt;
use std::io::IsTerminal;

use tracing::field::Field;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::fmt::format::{Writer, debug_fn};

use crate::cli::{Command, GlobalArgs};

/// Initializes logging. By default, coordinators and workers log at the info level, and other
/// commands log only errors so that progress output stays readable.
pub fn init(global: &GlobalArgs, command: &Command) {
    let server = matches!(command, Command::Coordinator(_) | Command::Worker(_));
    let default = match (global.verbose, server, global.quiet) {
        (0, _, true) => "error,openraft=off,pgwire_replication=off",
        // openraft repeats the same message for as long as a member is unreachable.
        (0, true, false) => "info,openraft=off,pgwire_replication=off",
        // Failures in these libraries appear in the command's own error.
        (0, false, false) => "error,openraft=off,pgwire_replication=off",
        (1, ..) => "info,openraft=warn,pgwire_replication=off",
        _ => "debug,openraft=info,h2=info,hyper=info,tower=info",
    };
    let filter = EnvFilter::try_from_env("STERNA_LOG").unwrap_or_else(|_| EnvFilter::new(default));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        // Otherwise a failed write to stderr is reported on stderr, which panics in the task that
        // logged.
        .log_internal_errors(false)
        .with_ansi(use_color(global));
    let json = std::env::var("STERNA_LOG_FORMAT").is_ok_and(|format| format == "json");
    // A second initialization, as in tests, keeps the first one's settings.
    let _ = if json {
        builder.json().try_init()
    } else {
        builder
            .fmt_fields(debug_fn(write_field).delimited(" "))
            .try_init()
    };
}

/// Writes a field with its control characters escaped, which the default formatter does only for the message.
fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = crate::output::printable(&format!("{value:?}"));
    match field.name() {
        "message" => writer.write_str(&value),
        // The source location of records from the `log` crate.
        name if name.starts_with("log.") => Ok(()),
        name => write!(writer, "{name}={value}"),
    }
}

/// Returns true if output on stderr may use color.
pub fn use_color(global: &GlobalArgs) -> bool {
    let refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    !global.no_color && !refused && std::io::stderr().is_terminal()
}
