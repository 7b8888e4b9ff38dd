//! Formats sizes and durations for people.
//!
//! Replicated storage uses [`skiff_storage::status::size`], so that the CLI agrees with the servers' messages.

use skiff_types::plural::count;

/// For volumes, backups and transfers: `1.50 MiB`.
pub fn binary_bytes(bytes: u64) -> String {
    indicatif::HumanBytes(bytes).to_string()
}

/// For images, as Docker shows them: `12.3 MB`.
pub fn decimal_bytes(bytes: u64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1000.0 && unit + 1 < units.len() {
        value /= 1000.0;
        unit += 1;
    }

    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {}", units[unit]) }
}

/// For measurements: `1612 ms`, `12.5 s` or `1h 5m`.
pub fn precise_duration(ms: i64) -> String {
    match ms.max(0) {
        ms @ ..10_000 => format!("{ms} ms"),
        ms @ 10_000..120_000 => format!("{:.1} s", ms as f64 / 1000.0),
        ms => format!("{:#}", jiff::SignedDuration::from_secs(ms / 1000)),
    }
}

/// For ages, rounded down to the largest unit: `2 hours`.
pub fn coarse_duration(ms: u64) -> String {
    let seconds = ms / 1000;
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
    let (length, name) = units.into_iter().find(|(length, _)| seconds >= *length).unwrap_or((1, "second"));

    count(seconds / length, name)
}
