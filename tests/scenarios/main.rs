//! End-to-end scenarios: real server and agent processes in their own network namespaces, with realistic use and
//! faults.
//!
//! Each scenario has its own cluster. All need root, so they are ignored unless asked for, as `tests/run` does. New
//! cluster tests belong in `tests/machines`.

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
mod json;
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

use libtest_mimic::{Arguments, Trial};
use local::{Local, Shape};

/// One server and two agents.
const SMALL: Shape = Shape { servers: 1, agents: 2, has_default_timeouts: false };
const THREE_NODES: Shape = Shape { agents: 3, ..SMALL };
const THREE_SERVERS: Shape = Shape { servers: 3, agents: 1, ..SMALL };
const LEADER_FAILOVER: Shape = Shape { has_default_timeouts: true, ..THREE_SERVERS };
const NODE_FAILOVER: Shape = Shape { has_default_timeouts: true, ..THREE_NODES };

fn main() {
    csi::driver::maybe_run();
    node::syncs::maybe_run();
    skiff_identity::install_crypto();

    let trials = [default_suite(), failover(), long_suite()].into_iter().flatten().collect();
    libtest_mimic::run(&Arguments::from_args(), trials).exit();
}

fn default_suite() -> Vec<Trial> {
    vec![
        trial("new_user_starts_cluster_deploys_and_stops_it", newcomer::brings_up_deploys_takes_down),
        trial("two_clusters_coexist_and_one_survives_a_reboot", machine::side_by_side_and_restart),
        trial("encryption_at_rest_is_enabled_on_upgrade", encryption::encrypted_on_upgrade),
        trial("families::dual_stack", ip_families::dual),
        trial("overlay::encryption_expansion_partition_and_cni_plugins", overlay::all),
        trial("ca_rotates_without_downtime", ca_rotation::rotation),
        trial("images_are_pulled_from_a_private_registry", pulls::from_a_private_registry),
        trial("commands_report_that_root_is_required", startup_errors::without_root),
        on(THREE_SERVERS, "secrets_are_encrypted_at_rest_and_keys_rotate", encryption::rotation),
        on(THREE_SERVERS, "every_server_stores_tagged_images", images::on_every_server),
        on(THREE_NODES, "drill_matches_its_prediction", nodes::a_drill),
        on(THREE_NODES, "pods_are_rebalanced_to_less_loaded_nodes", nodes::rebalanced),
        on(THREE_NODES, "missed_heartbeats_never_remove_the_last_endpoints", nodes::last_endpoints),
        on(SMALL, "status_restarts_dead_processes", machine::status_restarts),
        on(SMALL, "builtin_cli_commands", verbs::builtin_commands),
        on(SMALL, "images_import_from_docker_and_oci_archives", images::both_kinds_of_archive),
        on(SMALL, "missing_image_is_reported_by_name", images::missing),
        on(SMALL, "every_manifest_is_applied", manifests::all),
        on(SMALL, "an_image_is_built_pushed_and_served", build::built_pushed_and_served),
        on(SMALL, "new_pods_use_a_reimported_tag", build::imported_again),
        on(SMALL, "containers_run_without_a_server", container::docker_style_commands),
        on(SMALL, "invalid_files_are_reported_by_file_and_field", bad_input::files),
        on(SMALL, "invalid_writes_are_reported_by_name", bad_input::writes),
        on(SMALL, "invalid_tokens_and_names_are_rejected", startup_errors::joining),
        on(SMALL, "server_rejects_invalid_configuration", startup_errors::servers),
        on(SMALL, "kube_rs", kube_client::kube_rs),
        on(SMALL, "kube_rs_operator", operator::kube_rs),
        on(SMALL, "pod_with_finalizer_causes_no_busy_loop", nodes::held_by_a_finalizer),
        on(SMALL, "streams::exec_works_with_every_client", streams::exec),
        on(SMALL, "streams::programs_finish_after_client_disconnect", streams::client_disconnects),
        on(SMALL, "streams::files_and_pipes_arrive_intact", streams::copies),
        on(SMALL, "streams::following_a_fast_log_loses_no_lines", streams::logs),
        on(SMALL, "streams::log_follow_survives_rotation", streams::rotated_logs),
        on(SMALL, "streams::port_forward_is_bidirectional", streams::port_forward),
        on(SMALL, "streams::all_websocket_protocol_versions", streams_protocols::all),
        on(SMALL, "options::stateful_sets", workload_options::stateful_sets),
        on(SMALL, "options::daemon_sets", workload_options::daemon_sets),
        on(SMALL, "api_proxy_reaches_pods_services_and_nodes", proxy::pods_services_and_nodes),
        on(SMALL, "workloads::stateful_set", workloads::stateful_set),
        on(SMALL, "workloads::daemon_set", workloads::daemon_set),
        on(SMALL, "workloads::job", workloads::job),
        on(SMALL, "workloads::cron_job", workloads::cron_job),
        on(SMALL, "workloads::preemption", workloads::preemption),
        on(SMALL, "storage::stateful", storage::stateful),
        on(SMALL, "pods::tcp_data_is_delivered_after_exit", tcp_drain::arrive),
        on(SMALL, "policies::connectivity_matrix", policies::matrix),
        on(SMALL, "policies::always_enforced", policies::always),
        on(SMALL, "external::ingresses", external::ingresses::all),
        on(SMALL, "external::gateways_and_acme", external::gateways::all),
        on(SMALL, "external::load_balancers", external::balancers::all),
        on(SMALL, "pods::debug", debug::pod),
        on(SMALL, "pods::debug_node", debug::node),
        on(SMALL, "pods::resize", resize::in_place),
        on(SMALL, "pods::image_volumes", local_storage::images),
        on(SMALL, "user_gets_a_certificate_through_a_csr", csr::user_certificate),
        on(SMALL, "storage::shared", storage::shared),
        on(SMALL, "storage::selected_and_retained_volumes", storage::chosen_and_retained),
        on(SMALL, "storage::a_csi_driver", csi::a_driver),
        on(SMALL, "storage::other_sources", storage::other_sources),
        on(SMALL, "restarted_agent_recovers_its_pods", nodes::restarted_agent),
        on(SMALL, "recorded::real_world_manifests_become_ready", real_files::become_ready),
    ]
}

fn failover() -> Vec<Trial> {
    vec![
        on(Shape { servers: 3, ..NODE_FAILOVER }, "alone::at_most_once_pods_fail_over", fencing::one_at_a_time),
        on(NODE_FAILOVER, "alone::no_eviction_when_most_nodes_are_unreachable", nodes::most_are_silent),
        on(LEADER_FAILOVER, "alone::a_killed_leader_loses_no_write", servers::leader_killed),
        on(LEADER_FAILOVER, "alone::stopped_leader_is_replaced", servers::leader_stopped),
        on(LEADER_FAILOVER, "alone::partitioned_leader_is_replaced", servers::leader_cut_off),
        on(LEADER_FAILOVER, "alone::partitioned_follower_catches_up", servers::follower_cut_off),
    ]
}

/// Third-party software and the slowest scenarios.
fn long_suite() -> Vec<Trial> {
    let two_nodes = Shape { agents: 2, ..NODE_FAILOVER };
    vec![
        trial("long::alone::certificates_are_renewed_without_downtime", certificates::renewal),
        trial("long::alone::node_pressure_evicts_the_largest_consumer", pressure::nodes),
        trial("long::a_node_with_pods_and_devices_survives_failures", node::all),
        trial("long::families::ipv6_only", ip_families::ipv6),
        on(two_nodes, "long::alone::databases_move_with_their_volumes", csi::databases::survive),
        on(SMALL, "long::images_are_pushed_run_and_pulled", registry::pushed_run_and_pulled),
        on(SMALL, "long::streams::two_hundred_concurrent_execs", streams::two_hundred),
        on(SMALL, "long::options::jobs", workload_options::jobs),
        on(SMALL, "long::options::placement", workload_options::placement),
        on(SMALL, "long::helm_releases", helm::releases),
        on(SMALL, "long::long_kubectl_session", long_day::day),
        on(SMALL, "long::workloads::autoscaler", workloads::autoscaler),
        on(SMALL, "long::policies::a_thousand_policies", policies::many),
        on(SMALL, "long::pods::ephemeral_storage_limits", local_storage::limits),
        on(SMALL, "long::first_hour::nginx_and_redis", first_hour::web::nginx_and_redis),
        on(SMALL, "long::first_hour::wordpress_and_mariadb", first_hour::blog::wordpress),
        on(SMALL, "long::first_hour::postgresql", first_hour::database::postgres),
        on(SMALL, "long::python_client", python_client::every_call),
        on(SMALL, "long::javascript_client", javascript_client::every_call),
    ]
}

/// A scenario on a new cluster of this shape.
fn on(shape: Shape, name: &str, scenario: fn(&Local) -> anyhow::Result<()>) -> Trial {
    trial(name, move || shape.run(scenario))
}

fn trial(name: &str, scenario: impl FnOnce() -> anyhow::Result<()> + Send + 'static) -> Trial {
    let run = move || {
        skiff_test_support::require_root();
        scenario().map_err(|error| format!("{error:#}").into())
    };
    Trial::test(name, run).with_ignored_flag(true)
}
