//! Integration tests that run real pods from a desired state. They need root and clean up after themselves.

mod admission;
mod changes;
mod fixture;
mod grpc;
mod hostile;
mod idle;
mod life;
mod losses;
mod mounts;
mod persistent;
mod probes;
mod rejected;
mod resources;
mod restarts;
mod settings;
mod streams;
mod users;
mod volumes;

use fixture::Test;
use libtest_mimic::{Arguments, Failed, Trial};

fn main() {
    skiff_runtime::maybe_run_helper();
    grpc::maybe_serve();
    fixture::maybe_echo();
    let arguments = Arguments::from_args();
    let missing = !nix::unistd::Uid::effective().is_root() && std::env::var_os("CI").is_none();
    let tables: [&[Test]; _] = [
        admission::TESTS,
        resources::TESTS,
        volumes::TESTS,
        life::TESTS,
        changes::TESTS,
        persistent::TESTS,
        idle::TESTS,
        settings::TESTS,
        grpc::TESTS,
        hostile::TESTS,
        losses::TESTS,
        mounts::TESTS,
        probes::TESTS,
        rejected::TESTS,
        restarts::TESTS,
        streams::TESTS,
        users::TESTS,
    ];
    let trials =
        tables.into_iter().flatten().map(|(name, test)| Trial::test(*name, test).with_ignored_flag(missing)).collect();
    if missing {
        eprintln!("ignored: pods need root");
    }
    let images = fixture::image_dir();
    if !missing
        && let Err(failed) = skiff_runtime::ImageStore::open(&images, &[])
            .map_err(Failed::from)
            .and_then(|store| fixture::shell_image(&store))
    {
        eprintln!("the tests' image: {}", failed.message().unwrap_or_default());
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    let _ = std::fs::remove_dir_all(images);
    conclusion.exit();
}
