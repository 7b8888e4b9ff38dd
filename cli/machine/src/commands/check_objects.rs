//! `skiff check-objects`: evaluates a cluster's objects by this binary's rules.
//!
//! The `skiff upgrade` of other releases calls it, so its interface is fixed. The input is one JSON object per line,
//! with each CRD before its custom resources. The output is [`HEADER`], followed by one finding per line.

use skiff_base::escape::Escape as _;
use skiff_console::print::print_text;
use skiff_operations::object_check::{Evaluation, HEADER};

pub fn run() -> anyhow::Result<()> {
    let findings = Evaluation::of(std::io::stdin().lock())?.findings;
    let lines: String = findings.iter().map(|finding| finding.one_line() + "\n").collect();
    print_text(&format!("{HEADER}{lines}"))
}
