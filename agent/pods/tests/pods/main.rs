//! Real pods, driven by a level as the agent drives them: needs root, and removes whatever it makes.

mod admission;
mod changes;
mod fixture;
mod given;
mod grpc;
mod hostile;
mod idle;
mod kept;
mod life;
mod losses;
mod mounts;
mod probes;
mod refused;
mod resources;
mod restarts;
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
        kept::TESTS,
        idle::TESTS,
        given::TESTS,
        grpc::TESTS,
        hostile::TESTS,
        losses::TESTS,
        mounts::TESTS,
        probes::TESTS,
        refused::TESTS,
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
