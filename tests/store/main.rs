//! End-to-end tests of `skiff store`: real processes, its commands and etcdctl.
//!
//! `SKIFF_ETCDCTL` names the etcdctl binary (the first, if it lists several). Without one, tests that need it are
//! ignored, or fail if `CI=true`.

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
    let there = support::etcdctl_version();
    match &there {
        Some(version) => eprintln!("with {version}"),
        None => eprintln!("ignored: etcdctl is not installed (Debian package etcd-client)"),
    }
    let ignored = there.is_none() && std::env::var_os("CI").is_none();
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
        Trial::test(*name, move || support::run(test)).with_ignored_flag(ignored)
    });
    libtest_mimic::run(&arguments, trials.collect()).exit();
}
