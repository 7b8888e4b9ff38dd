//! End-to-end scenarios: real server and agent processes in their own network namespaces, with realistic use and
//! faults.
//!
//! Scenarios that are read-only or repair their faults share a cluster, which starts on first use and is healthy before
//! each scenario. They mostly wait, so the clusters run their scenarios concurrently.

mod archives;
mod bad_input;
mod build;
mod busybox;
mod ca_rotation;
mod certificates;
mod container;
mod csi;
mod csr;
mod debug;
mod encryption;
mod external;
mod fencing;
mod first_hour;
mod helm;
mod idle;
mod images;
mod ip_families;
mod javascript_client;
mod kube_client;
mod kubectl;
mod local;
mod local_storage;
mod long_day;
mod machine;
mod manifests;
mod newcomer;
mod node;
mod nodes;
mod operator;
mod overlay;
mod peers;
mod pods;
mod policies;
mod pressure;
mod proxy;
mod pulls;
mod python_client;
mod real_files;
mod registry;
mod resize;
mod servers;
mod startup_errors;
mod storage;
mod streams;
mod streams_protocols;
mod tcp_drain;
mod verbs;
mod workload_options;
mod workloads;

use libtest_mimic::{Arguments, Failed, Trial};
use local::{Local, Shared};
use std::sync::{Mutex, PoisonError};

/// Three servers and three agents, for server and node failures.
static LARGE: Shared = Shared::new("large", 3, 3);
/// One server and two agents, for everything else.
static SMALL: Shared = Shared::new("small", 1, 2);
/// The same, for slow workloads.
static WORK: Shared = Shared::new("work", 1, 2);
/// Only one of the large cluster and the scenario-specific clusters runs at a time.
static MACHINES: Mutex<()> = Mutex::new(());

type Scenario = fn(&Local) -> anyhow::Result<()>;

fn main() {
    csi::driver::maybe_run();
    node::syncs::maybe_run();
    skiff_identity::install_crypto();
    // Namespaces, mounts and cgroups need root. In a run that must be complete, lacking it is a failure.
    let root = nix::unistd::geteuid().is_root();
    if !root {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "the scenarios need root to create namespaces");
        eprintln!("ignored: the scenarios need root to create namespaces");
    }
    let with =
        |name: &str, run: Scenario| Trial::test(name, move || SMALL.with(run).map_err(failed)).with_ignored_flag(!root);
    let alone = |name: &str, run: fn() -> anyhow::Result<()>| {
        Trial::test(name, move || exclusive(run)).with_ignored_flag(!root)
    };
    let hurt =
        |name: &str, run: Scenario| Trial::test(name, move || exclusive(|| LARGE.with(run))).with_ignored_flag(!root);
    let busybox = root && busybox::is_available();
    let real = |name: &str, run: Scenario| {
        Trial::test(name, move || SMALL.with(run).map_err(failed)).with_ignored_flag(!busybox)
    };
    let kubectl = root && !kubectl::all().is_empty();
    let work = |name: &str, run: Scenario| {
        Trial::test(name, move || WORK.with(run).map_err(failed)).with_ignored_flag(!(busybox && kubectl))
    };
    let small = |name: &str, run: Scenario| {
        Trial::test(name, move || SMALL.with(run).map_err(failed)).with_ignored_flag(!(busybox && kubectl))
    };
    // The long suite includes third-party software and the slowest scenarios.
    let long = std::env::var_os("SKIFF_LONG").is_some();
    let software = long && kubectl && first_hour::software::layer().is_some();
    let first = |name: &str, run: Scenario| {
        Trial::test(name, move || WORK.with(run).map_err(failed)).with_ignored_flag(!software)
    };
    let trials = vec![
        alone("new_user_starts_cluster_deploys_and_stops_it", newcomer::brings_up_deploys_takes_down),
        alone("two_clusters_coexist_and_one_survives_a_reboot", machine::side_by_side_and_restart),
        alone("certificates_are_renewed_without_downtime", certificates::renewal).with_ignored_flag(!(long && root)),
        alone("node_pressure_evicts_the_largest_consumer", pressure::nodes)
            .with_ignored_flag(!(long && busybox && kubectl)),
        alone("a_node_with_pods_and_devices_survives_failures", node::all).with_ignored_flag(!(long && busybox)),
        alone("encryption_at_rest_is_enabled_on_upgrade", encryption::encrypted_on_upgrade),
        alone("families: dual_stack", ip_families::dual).with_ignored_flag(!(busybox && kubectl)),
        alone("overlay: encryption_expansion_partition_and_cni_plugins", overlay::all)
            .with_ignored_flag(!(busybox && overlay::is_available())),
        alone("families: ipv6_only", ip_families::ipv6).with_ignored_flag(!(long && busybox && kubectl)),
        hurt("secrets_are_encrypted_at_rest_and_keys_rotate", encryption::rotation),
        alone("ca_rotates_without_downtime", ca_rotation::rotation),
        with("status_restarts_dead_processes", machine::status_restarts),
        with("builtin_cli_commands", verbs::builtin_commands),
        with("images_import_from_docker_and_oci_archives", images::both_kinds_of_archive),
        with("missing_image_is_reported_by_name", images::missing),
        real("every_manifest_is_applied", manifests::all),
        work("an_image_is_built_pushed_and_served", build::built_pushed_and_served),
        real("images_are_pushed_run_and_pulled", registry::pushed_run_and_pulled)
            .with_ignored_flag(!(long && busybox && registry::is_available())),
        real("new_pods_use_a_reimported_tag", build::imported_again),
        alone("images_are_pulled_from_a_private_registry", pulls::from_a_private_registry).with_ignored_flag(!busybox),
        real("containers_run_without_a_server", container::docker_style_commands),
        with("invalid_files_are_reported_by_file_and_field", bad_input::files),
        with("invalid_writes_are_reported_by_name", bad_input::writes),
        with("invalid_tokens_and_names_are_rejected", startup_errors::joining),
        with("server_rejects_invalid_configuration", startup_errors::servers),
        alone("commands_report_that_root_is_required", startup_errors::without_root),
        with("kube_rs", kube_client::kube_rs),
        with("kube_rs_operator", operator::kube_rs),
        with("pod_with_finalizer_causes_no_busy_loop", nodes::held_by_a_finalizer),
        real("streams: exec_works_with_every_client", streams::exec),
        real("streams: programs_finish_after_client_disconnect", streams::client_disconnects),
        real("streams: files_and_pipes_arrive_intact", streams::copies),
        real("streams: following_a_fast_log_loses_no_lines", streams::logs),
        small("streams: log_follow_survives_rotation", streams::rotated_logs),
        real("streams: port_forward_is_bidirectional", streams::port_forward),
        real("streams: all_websocket_protocol_versions", streams_protocols::all),
        real("streams: two_hundred_concurrent_execs", streams::two_hundred).with_ignored_flag(!(long && busybox)),
        small("options: stateful_sets", workload_options::stateful_sets),
        small("options: daemon_sets", workload_options::daemon_sets),
        small("options: jobs", workload_options::jobs).with_ignored_flag(!(long && busybox && kubectl)),
        small("options: placement", workload_options::placement).with_ignored_flag(!(long && busybox && kubectl)),
        small("helm_releases", helm::releases)
            .with_ignored_flag(!(long && busybox && kubectl) || helm::all().is_empty()),
        work("api_proxy_reaches_pods_services_and_nodes", proxy::pods_services_and_nodes),
        Trial::test("python_client", || SMALL.with(python_client::every_call).map_err(failed))
            .with_ignored_flag(!(long && busybox && python_client::is_available())),
        Trial::test("javascript_client", || SMALL.with(javascript_client::every_call).map_err(failed))
            .with_ignored_flag(!(long && busybox && javascript_client::is_available())),
        Trial::test("real_world_manifests_become_ready", || WORK.with(real_files::become_ready).map_err(failed))
            .with_ignored_flag(!(busybox && real_files::folder().is_some())),
        work("long_kubectl_session", long_day::day).with_ignored_flag(!(long && busybox && kubectl)),
        work("workloads: stateful_set", workloads::stateful_set),
        work("workloads: daemon_set", workloads::daemon_set),
        work("workloads: job", workloads::job),
        work("workloads: cron_job", workloads::cron_job),
        work("workloads: autoscaler", workloads::autoscaler).with_ignored_flag(!(long && busybox && kubectl)),
        work("workloads: preemption", workloads::preemption),
        work("storage: stateful", storage::stateful),
        real("pods: tcp_data_is_delivered_after_exit", tcp_drain::arrive),
        real("policies: connectivity_matrix", policies::matrix),
        real("policies: always_enforced", policies::always),
        real("policies: a_thousand_policies", policies::many).with_ignored_flag(!(long && busybox)),
        work("external: ingresses", external::ingresses::all),
        work("external: gateways_and_acme", external::gateways::all)
            .with_ignored_flag(!(busybox && kubectl && external::gateways::is_available())),
        work("external: load_balancers", external::balancers::all),
        work("pods: debug", debug::pod),
        work("pods: debug_node", debug::node),
        work("pods: resize", resize::in_place),
        small("pods: ephemeral_storage_limits", local_storage::limits).with_ignored_flag(!(long && busybox && kubectl)),
        work("pods: image_volumes", local_storage::images),
        work("user_gets_a_certificate_through_a_csr", csr::user_certificate),
        work("storage: shared", storage::shared),
        small("storage: selected_and_retained_volumes", storage::chosen_and_retained),
        small("storage: a_csi_driver", csi::a_driver),
        first("storage: databases_move_with_their_volumes", csi::databases::survive),
        work("storage: other_sources", storage::other_sources),
        first("first_hour: nginx_and_redis", first_hour::web::nginx_and_redis),
        first("first_hour: wordpress_and_mariadb", first_hour::blog::wordpress)
            .with_ignored_flag(!(software && first_hour::blog::is_available())),
        first("first_hour: postgresql", first_hour::database::postgres),
        hurt("restarted_agent_recovers_its_pods", nodes::restarted_agent),
        hurt("a_lost_node_is_replaced_and_adopted", nodes::lost_and_adopted),
        hurt("drill_matches_its_prediction", nodes::a_drill),
        hurt("pods_are_rebalanced_to_less_loaded_nodes", nodes::rebalanced),
        hurt("at_most_once_pods_fail_over_with_fencing", fencing::one_at_a_time).with_ignored_flag(!busybox),
        hurt("no_eviction_when_most_nodes_are_unreachable", nodes::most_are_silent),
        hurt("missed_heartbeats_never_remove_the_last_endpoints", nodes::last_endpoints),
        hurt("every_server_stores_tagged_images", images::on_every_server).with_ignored_flag(!busybox),
        hurt("a_killed_leader_loses_no_write", servers::leader_killed),
        hurt("stopped_leader_is_replaced", servers::leader_stopped),
        hurt("partitioned_leader_is_replaced", servers::leader_cut_off),
        hurt("partitioned_follower_catches_up", servers::follower_cut_off),
    ];
    let mut arguments = Arguments::from_args();
    // Each waits for its cluster.
    arguments.test_threads.get_or_insert(trials.len());
    let before = idle::machine();
    let conclusion = libtest_mimic::run(&arguments, trials);
    [&LARGE, &SMALL, &WORK].into_iter().for_each(Shared::end);
    if let Err(left) = idle::left_nothing(&before) {
        eprintln!("error: {left:#}");
        std::process::exit(1);
    }
    conclusion.exit();
}

fn exclusive(run: impl FnOnce() -> anyhow::Result<()>) -> Result<(), Failed> {
    let _one = MACHINES.lock().unwrap_or_else(PoisonError::into_inner);
    run().map_err(failed)
}

fn failed(error: anyhow::Error) -> Failed {
    format!("{error:#}").into()
}
