//! `skiff agent`: runs a node until it is stopped.

use crate::data_dir;
use crate::flags::service::AgentArgs;
use crate::service::startup::{restore_cgroup_limits, wait_for_data};
use skiff_daemon::process::{block_on, reset_priority, start_runtime};

pub fn run(args: AgentArgs) -> anyhow::Result<()> {
    // Files shared with containers get their requested modes; the agent sets private modes explicitly on its
    // state.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    skiff_daemon::log::init();
    restore_cgroup_limits();
    reset_priority();

    let data = wait_for_data(args.data())?;
    let options = args.options()?;
    data_dir::open_agent(&options.data_dir)?;

    let traffic_runtime = start_runtime(2)?;
    block_on(2, data.record_during(skiff_node::run(options, traffic_runtime)))
}
