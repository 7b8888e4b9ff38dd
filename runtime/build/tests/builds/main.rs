//! Build integration tests with real containers on a busybox root. They need root and clean up after themselves.

mod cached;
mod fixture;
mod images;
mod steps;

use fixture::Test;
use libtest_mimic::{Arguments, Trial};

fn main() {
    skiff_runtime::maybe_run_helper();
    let arguments = Arguments::from_args();
    let tables: [&[Test]; 3] = [cached::TESTS, images::TESTS, steps::TESTS];
    let trials = tables.into_iter().flatten();
    let trials = trials.map(|(name, test)| Trial::test(*name, test).with_ignored_flag(true)).collect();
    libtest_mimic::run(&arguments, trials).exit();
}
