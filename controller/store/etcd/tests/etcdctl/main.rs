//! etcdctl compatibility tests: every command, against one member and against three.
//!
//! `SKIFF_ETCDCTL` lists other binaries, separated by colons; the tests run with each.

mod cluster;
mod data;
mod members;
mod options;
mod support;

use libtest_mimic::{Arguments, Trial};
use support::Test;

/// The tests that apply to an etcdctl binary.
fn trials(binary: &str, is_newest: bool) -> Vec<Trial> {
    let version = support::version(binary).unwrap_or_else(|| binary.to_owned());
    let mut tables = vec![data::TESTS, members::TESTS, cluster::TESTS, options::TESTS];
    if !version.starts_with("3.4.") {
        tables.push(options::SINCE_3_5);
    }
    if is_newest {
        tables.push(options::NEWEST_ONLY);
    }

    let trial = |(name, test): &'static Test| {
        let binary = binary.to_owned();
        Trial::test(format!("long::{name} ({version})"), move || support::run(&binary, *test)).with_ignored_flag(true)
    };
    tables.into_iter().flatten().map(trial).collect()
}

fn main() {
    let mut arguments = Arguments::from_args();
    // The binary under test is a global.
    arguments.test_threads = Some(1);

    let binaries = support::binaries();
    let all = binaries.iter().flat_map(|binary| trials(binary, Some(binary) == binaries.last()));
    libtest_mimic::run(&arguments, all.collect()).exit();
}
