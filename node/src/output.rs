//! Prints the messages of commands. The standard macros panic if the reader has closed the pipe, as in `oteld ... | head`.

use std::io::{self, ErrorKind, Write};

/// Writes `text` to standard output.
///
/// # Errors
/// Fails if the output is lost, unless its reader has closed the pipe.
pub fn print_stdout(text: &str) -> io::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Writes an error message to standard error. A failure to do so cannot be reported.
pub fn print_error(message: impl std::fmt::Display) {
    let _ = writeln!(io::stderr(), "oteld: {message}");
}
