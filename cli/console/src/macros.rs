//! The macros with which all commands print lines. They escape control characters, because any message may quote a
//! tenant's text, and take the place of the standard library's in a crate that imports them with `#[macro_use]`.

#[doc(hidden)]
pub use skiff_base::escape::Escape;

/// Prints a line to stdout, ignoring errors such as a closed pipe (`skiff status | head -1`).
#[macro_export]
macro_rules! outln {
    () => {
        $crate::outln!("")
    };
    ($($text:tt)+) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), "{}", $crate::macros::Escape::printable(format!($($text)+).as_str()));
    }};
}

#[macro_export]
macro_rules! println {
    () => {
        std::println!()
    };
    ($($text:tt)+) => {
        std::println!("{}", $crate::macros::Escape::printable(format!($($text)+).as_str()))
    };
}

#[macro_export]
macro_rules! eprintln {
    () => {
        std::eprintln!()
    };
    ($($text:tt)+) => {
        std::eprintln!("{}", $crate::macros::Escape::printable(format!($($text)+).as_str()))
    };
}
