//! Phrases that the texts of problems share.

/// A duration in its largest unit of which there are at least two.
pub fn duration(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// The first names of a list, and the number of the others.
pub fn names<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    const LISTED_MAX: usize = 5;

    let names: Vec<_> = names.into_iter().collect();
    match names.split_at_checked(LISTED_MAX) {
        Some((listed, others @ [_, ..])) => format!("{} and {} more", listed.join(", "), others.len()),
        _ => names.join(", "),
    }
}
