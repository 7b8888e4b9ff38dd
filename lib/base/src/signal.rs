//! Signal names as `STOPSIGNAL` and `docker run --stop-signal` accept them.
//!
//! The numbers are those of Linux on every system, because the signals go to Linux containers.

/// The signals from 1, as signal(7) numbers them for x86 and ARM.
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM", "TERM",
    "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO",
    "PWR", "SYS",
];

/// The real-time signals that the C library leaves to programs.
const RTMIN: i32 = 34;
const RTMAX: i32 = 64;

/// Parses `SIGQUIT`, `quit`, `SIGRTMIN+3` or `3`.
pub fn signal_number(text: &str) -> Option<i32> {
    let upper = text.to_ascii_uppercase();
    let name = match upper.strip_prefix("SIG").unwrap_or(&upper) {
        // Synonyms from signal(7).
        "CLD" => "CHLD",
        "IOT" => "ABRT",
        "POLL" => "IO",
        name => name,
    };

    let real_time = |base: i32, offset: &str| {
        let offset = if offset.is_empty() { 0 } else { offset.parse::<i8>().ok()? };
        Some(base + i32::from(offset)).filter(|number| *number >= RTMIN)
    };
    let number = match name.split_at_checked(5) {
        Some(("RTMIN", offset)) => real_time(RTMIN, offset),
        Some(("RTMAX", offset)) => real_time(RTMAX, offset),
        _ => text.parse().ok().or_else(|| Some(NAMES.iter().position(|known| *known == name)? as i32 + 1)),
    };
    number.filter(|number| (1..=RTMAX).contains(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_signal_names_and_numbers() {
        let names = ["SIGQUIT", "quit", "3", "SIGRTMIN+3", "RTMAX-1"];
        assert_eq!(names.map(signal_number), [3, 3, 3, 37, 63].map(Some));
        assert_eq!(["SIGCLD", "SIGIOT", "SIGPOLL", "RTMIN"].map(signal_number), [17, 6, 29, 34].map(Some));
        assert_eq!(["USR1", "USR2", "STOP", "WINCH", "SYS"].map(signal_number), [10, 12, 19, 28, 31].map(Some));
        assert_eq!(["", "0", "65", "SIGFOO", "RTMAX+1", "RTMIN-1"].map(signal_number), [None; 6]);
    }
}
