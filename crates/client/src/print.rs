//! Print macros that do not panic on write errors.
//!
//! The standard macros panic on a full disk, a closed terminal or a broken pipe, which must not
//! stop a node or interrupt a command. These replace them in every crate that has `#[macro_use]
//! extern crate quorate_client`.

/// Prints to standard output, leaving errors to [`crate::output::check_written`].
#[macro_export]
macro_rules! print {
    ($($text:tt)*) => { $crate::output::print(format_args!($($text)*)) };
}

/// Prints a line to standard output, leaving errors to [`crate::output::check_written`].
#[macro_export]
macro_rules! println {
    () => { $crate::print!("\n") };
    ($($text:tt)*) => { $crate::print!("{}\n", format_args!($($text)*)) };
}

/// Prints to standard error, ignoring errors.
#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        let _ = write!(std::io::stderr().lock(), $($text)*);
    }};
}

/// Prints a line to standard error, ignoring errors.
#[macro_export]
macro_rules! eprintln {
    ($($text:tt)*) => { $crate::eprint!("{}\n", format_args!($($text)*)) };
}
