//! Counts the faults that the Raft simulation injects across all seeds, to show that each one actually occurs.

use parking_lot::Mutex;
use std::collections::BTreeMap;

static COUNTS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

/// Counts one occurrence.
pub fn count(what: &'static str) {
    *COUNTS.lock().entry(what).or_default() += 1;
}

/// Prints the table.
pub fn print() {
    println!("| what happened | times |\n|---|---|");
    for (what, times) in &*COUNTS.lock() {
        println!("| {what} | {times} |");
    }
}
