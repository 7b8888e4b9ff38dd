//! etcdctl compatibility tests: every command, against one member and against three.
//!
//! `SKIFF_ETCDCTL` lists other binaries, separated by colons; the tests run with each. Without a binary they are
//! ignored with a reason, or fail with `CI=true`.

mod cluster;
mod data;
mod members;
mod options;
mod support;

use libtest_mimic::{Arguments, Trial};
use support::Test;

fn main() {
    let arguments = Arguments::from_args();
    let mut failed = false;
    let binaries = support::binaries();
    for (n, binary) in binaries.iter().enumerate() {
        support::choose(binary);
        let there = support::version();
        match &there {
            Some(version) => eprintln!("with {version}"),
            None => eprintln!("ignored: there is no {binary} here (Debian's package etcd-client has etcdctl)"),
        }
        let ignored = there.is_none() && std::env::var_os("CI").is_none();
        let tables: [&[Test]; 4] = [data::TESTS, members::TESTS, cluster::TESTS, options::TESTS];
        let trials = tables
            .into_iter()
            .flatten()
            // It takes a minute and sends the same requests in every version.
            .filter(|(name, _)| *name != "check perf" || n + 1 == binaries.len())
            .map(|(name, test)| {
                let test = *test;
                Trial::test(*name, move || support::run(test)).with_ignored_flag(ignored)
            })
            .collect();
        failed |= libtest_mimic::run(&arguments, trials).has_failed();
    }
    if failed {
        std::process::exit(101);
    }
}
