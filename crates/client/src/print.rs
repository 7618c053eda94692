//! Printing for people who may not listen any more.
//!
//! The standard macros of these names panic when nobody can be told: on a full disk behind standard
//! error, a terminal that was closed, or in `quorate status | head`. A node must not end of that, nor a
//! command leave half done what it was asked for. These take their place in every crate that has
//! `#[macro_use] extern crate quorate_client`.

/// Prints to standard output, if that is possible.
#[macro_export]
macro_rules! print {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        let _ = write!(std::io::stdout().lock(), $($text)*);
    }};
}

/// The same, and ends the line.
#[macro_export]
macro_rules! println {
    () => { $crate::print!("\n") };
    ($($text:tt)*) => { $crate::print!("{}\n", format_args!($($text)*)) };
}

/// Prints to standard error, if that is possible.
#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        let _ = write!(std::io::stderr().lock(), $($text)*);
    }};
}

/// The same, and ends the line.
#[macro_export]
macro_rules! eprintln {
    ($($text:tt)*) => { $crate::eprint!("{}\n", format_args!($($text)*)) };
}
