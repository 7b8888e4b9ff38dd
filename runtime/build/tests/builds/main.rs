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
    let missing = if !nix::unistd::Uid::effective().is_root() {
        Some("builds need root")
    } else if !std::path::Path::new(fixture::BUSYBOX).exists() {
        Some("the images are made of /bin/busybox; install busybox-static")
    } else {
        None
    };
    if let Some(why) = missing {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "{why}");
        eprintln!("ignored: {why}");
    }
    let tables: [&[Test]; 3] = [cached::TESTS, images::TESTS, steps::TESTS];
    let trials = tables.into_iter().flatten();
    let trials = trials.map(|(name, test)| Trial::test(*name, test).with_ignored_flag(missing.is_some())).collect();
    libtest_mimic::run(&arguments, trials).exit();
}
