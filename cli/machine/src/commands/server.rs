//! `skiff server`: runs a server until it is stopped.

use crate::data_dir;
use crate::flags::service::ServerArgs;
use crate::service::startup::{restore_cgroup_limits, wait_for_data};
use skiff_daemon::process::{block_on, raise_priority};

pub fn run(args: ServerArgs, matches: &clap::ArgMatches) -> anyhow::Result<()> {
    // All server files are private: keys, objects and images.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
    skiff_daemon::log::init();
    restore_cgroup_limits();
    raise_priority();
    if let Err(error) = skiff_daemon::memory::keep_code_resident() {
        tracing::debug!("a shortage of memory may slow down the server: {error}");
    }

    let data = wait_for_data(args.data())?;
    let options = args.options(matches.subcommand_matches("server").unwrap_or(matches))?;
    data_dir::open_server(&options.data_dir, options.agent_flags.is_some())?;
    block_on(2, data.record_during(skiff_server::run(options)))
}
