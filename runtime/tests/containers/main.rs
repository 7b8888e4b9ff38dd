//! Integration tests that run real containers from an image built from the host's shell. They need root and clean up
//! after themselves.

mod confinement;
mod fixture;
mod hooks;
mod image_volumes;
mod images;
mod isolation;
mod lifecycle;
mod privileges;
mod processes;
mod pulls;
mod speed;
mod user_namespaces;

use fixture::Test;
use libtest_mimic::{Arguments, Trial};

fn main() {
    skiff_runtime::maybe_run_helper();
    let arguments = Arguments::from_args();
    let root = nix::unistd::Uid::effective().is_root();
    let missing = !root && std::env::var_os("CI").is_none();
    let mut trials = Vec::new();
    let tables: [&[Test]; _] = [
        confinement::TESTS,
        hooks::TESTS,
        image_volumes::TESTS,
        isolation::TESTS,
        images::TESTS,
        lifecycle::TESTS,
        pulls::TESTS,
        privileges::TESTS,
        processes::TESTS,
        speed::TESTS,
        user_namespaces::TESTS,
    ];
    for (name, test) in tables.into_iter().flatten() {
        trials.push(Trial::test(*name, test).with_ignored_flag(missing));
    }
    if missing {
        eprintln!("ignored: containers need root");
    }
    libtest_mimic::run(&arguments, trials).exit();
}
