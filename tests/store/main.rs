//! End-to-end tests of `skiff store`: real processes, its commands and etcdctl.
//!
//! `SKIFF_ETCDCTL` names the etcdctl binary (the first, if it lists several).

mod certificates;
mod keys;
mod lost_quorum;
mod members;
mod probes;
mod serving;
mod snapshots;
mod support;
mod tls;
mod verify;

use libtest_mimic::{Arguments, Trial};
use support::Test;

fn main() {
    skiff_identity::install_crypto();
    let arguments = Arguments::from_args();
    let tables: [&[Test]; 8] = [
        snapshots::TESTS,
        verify::TESTS,
        lost_quorum::TESTS,
        members::TESTS,
        tls::TESTS,
        keys::TESTS,
        serving::TESTS,
        probes::TESTS,
    ];
    let trials = tables.into_iter().flatten().map(|(name, test)| {
        let test = *test;
        Trial::test(*name, move || support::run(test)).with_ignored_flag(true)
    });
    libtest_mimic::run(&arguments, trials.collect()).exit();
}
