//! The whole system: servers and agents as real processes in network namespaces of their own, used the way people use them, and hurt the way machines hurt.
//!
//! Scenarios that only look, or that mend what they broke, share a cluster; it starts with the first that wants it. Each begins with a whole cluster.
//! They wait more than they work, so each cluster has its scenario at the same time.

mod archives;
mod authority;
mod bad_input;
mod build;
mod busybox;
mod certificates;
mod choices;
mod container;
mod csi;
mod debug;
mod families;
mod fencing;
mod first_hour;
mod helm;
mod idle;
mod images;
mod javascript_client;
mod kube_client;
mod kubectl;
mod last_words;
mod local;
mod local_storage;
mod long_day;
mod machine;
mod manifests;
mod newcomer;
mod node;
mod nodes;
mod operator;
mod outside;
mod peers;
mod pods;
mod policies;
mod pressure;
mod pulls;
mod python_client;
mod real_files;
mod refusals;
mod registry;
mod requests;
mod resize;
mod sealing;
mod servers;
mod storage;
mod streams;
mod streams_protocols;
mod through;
mod verbs;
mod wires;
mod workloads;

use libtest_mimic::{Arguments, Failed, Trial};
use local::{Local, Shared};
use std::sync::{Mutex, PoisonError};

/// Three servers and three agents, for what breaks servers and nodes.
static LARGE: Shared = Shared::new("large", 3, 3);
/// One server and two agents, for everything else.
static SMALL: Shared = Shared::new("small", 1, 2);
/// The same, for work that takes its time.
static WORK: Shared = Shared::new("work", 1, 2);
/// Of the large cluster and those that scenarios make for themselves, one is there at a time.
static MACHINES: Mutex<()> = Mutex::new(());

type Scenario = fn(&Local) -> anyhow::Result<()>;

fn main() {
    csi::driver::maybe_run();
    node::syncs::maybe_run();
    skiff_identity::install_crypto();
    // Namespaces, mounts and control groups need root; where everything must run, the lack of it is a failure.
    let root = nix::unistd::geteuid().is_root();
    if !root {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "the scenarios need root: they make namespaces");
        eprintln!("ignored: the scenarios need root, because they make namespaces");
    }
    let with =
        |name: &str, run: Scenario| Trial::test(name, move || SMALL.with(run).map_err(failed)).with_ignored_flag(!root);
    let alone =
        |name: &str, run: fn() -> anyhow::Result<()>| Trial::test(name, move || apart(run)).with_ignored_flag(!root);
    let hurt =
        |name: &str, run: Scenario| Trial::test(name, move || apart(|| LARGE.with(run))).with_ignored_flag(!root);
    let busybox = root && busybox::is_here();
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
    // The long suite has third-party software and the sweeps that take minutes.
    let long = std::env::var_os("SKIFF_LONG").is_some();
    let software = long && kubectl && first_hour::software::layer().is_some();
    let first = |name: &str, run: Scenario| {
        Trial::test(name, move || WORK.with(run).map_err(failed)).with_ignored_flag(!software)
    };
    let trials = vec![
        alone("a_newcomer_brings_up_a_cluster_deploys_and_takes_it_down", newcomer::brings_up_deploys_takes_down),
        alone("two_clusters_live_side_by_side_and_one_survives_the_machine", machine::side_by_side_and_restart),
        alone("certificates_are_renewed_while_everything_runs", certificates::renewal),
        alone("a_node_that_runs_short_ends_who_took_most", pressure::nodes).with_ignored_flag(!(busybox && kubectl)),
        alone("a_node_with_pods_and_devices_of_its_own_survives", node::all).with_ignored_flag(!(long && busybox)),
        alone("a_cluster_that_sealed_nothing_is_sealed_later", sealing::sealed_later),
        alone("families: dual_stack", families::dual).with_ignored_flag(!(busybox && kubectl)),
        alone("wires: encrypted_extended_cut_and_by_plugins", wires::all)
            .with_ignored_flag(!(busybox && wires::is_here())),
        alone("families: ipv6_alone", families::ipv6).with_ignored_flag(!(busybox && kubectl)),
        hurt("secrets_lie_sealed_and_their_keys_are_exchanged", sealing::rotation),
        alone("the_authority_is_exchanged_while_everything_runs", authority::rotation),
        with("status_restarts_what_died", machine::status_restarts),
        with("own_verbs", verbs::own_verbs),
        with("images_from_both_kinds_of_archive", images::both_kinds_of_archive),
        with("an_image_that_is_not_there_is_named", images::missing),
        real("every_manifest_is_applied", manifests::all),
        work("an_image_is_built_pushed_and_served", build::built_pushed_and_served),
        real("images_are_pushed_run_and_pulled", registry::pushed_run_and_pulled)
            .with_ignored_flag(!(long && busybox && registry::is_here())),
        real("new_pods_get_a_tag_that_was_imported_again", build::imported_again),
        alone("images_come_from_a_private_registry", pulls::from_a_private_registry).with_ignored_flag(!busybox),
        real("containers_run_without_a_server", container::with_dockers_words),
        with("bad_files_are_told_by_file_and_field", bad_input::files),
        with("bad_writes_are_told_by_name", bad_input::writes),
        with("bad_tokens_and_names_are_refused", refusals::joining),
        with("a_server_refuses_what_it_cannot_be", refusals::servers),
        alone("without_root_commands_say_so", refusals::without_root),
        with("kube_rs", kube_client::kube_rs),
        with("an_operator_of_kube_rs", operator::kube_rs),
        with("a_pod_that_a_finalizer_holds_keeps_nobody_busy", nodes::held_by_a_finalizer),
        real("streams: exec_by_every_client", streams::exec),
        real("streams: programs_finish_after_their_clients_leave", streams::clients_that_go),
        real("streams: files_and_pipes_arrive_whole", streams::copies),
        real("streams: a_fast_log_is_followed_whole", streams::logs),
        small("streams: a_log_is_followed_through_its_rotations", streams::rotated_logs),
        real("streams: ports_are_forwarded_both_ways", streams::port_forward),
        real("streams: websocket_protocols_of_every_age", streams_protocols::all),
        real("streams: two_hundred_execs_at_once", streams::two_hundred),
        small("choices: stateful_sets", choices::stateful_sets),
        small("choices: daemon_sets", choices::daemon_sets),
        small("choices: jobs", choices::jobs),
        small("choices: places", choices::places),
        small("releases_of_helm", helm::releases)
            .with_ignored_flag(!(long && busybox && kubectl) || helm::all().is_empty()),
        work("through_the_api_to_pods_services_and_nodes", through::pods_services_and_nodes),
        Trial::test("the_python_client", || SMALL.with(python_client::every_call).map_err(failed))
            .with_ignored_flag(!(long && busybox && python_client::is_here())),
        Trial::test("the_javascript_client", || SMALL.with(javascript_client::every_call).map_err(failed))
            .with_ignored_flag(!(long && busybox && javascript_client::is_here())),
        Trial::test("the_workloads_of_real_files", || WORK.with(real_files::become_ready).map_err(failed))
            .with_ignored_flag(!(busybox && real_files::folder().is_some())),
        work("a_long_day_with_kubectl", long_day::day).with_ignored_flag(!(long && busybox && kubectl)),
        work("workloads: stateful_set", workloads::stateful_set),
        work("workloads: daemon_set", workloads::daemon_set),
        work("workloads: job", workloads::job),
        work("workloads: cron_job", workloads::cron_job),
        work("workloads: autoscaler", workloads::autoscaler),
        work("workloads: preemption", workloads::preemption),
        work("storage: stateful", storage::stateful),
        real("pods: last_words_arrive", last_words::arrive),
        real("policies: who_reaches_whom", policies::matrix),
        real("policies: always_in_force", policies::always),
        real("policies: a_thousand", policies::many).with_ignored_flag(!(long && busybox)),
        work("outside: ingresses", outside::ingresses::all),
        work("outside: gateways_and_acme", outside::gateways::all)
            .with_ignored_flag(!(busybox && kubectl && outside::gateways::is_here())),
        work("outside: load_balancers", outside::balancers::all),
        work("pods: debug", debug::pod),
        work("pods: debug_node", debug::node),
        work("pods: resize", resize::in_place),
        small("pods: limits_of_local_storage", local_storage::limits),
        work("pods: image_volumes", local_storage::images),
        work("a_user_gets_a_certificate_by_request", requests::a_user_of_ones_own),
        work("storage: shared", storage::shared),
        small("storage: chosen_and_retained", storage::chosen_and_retained),
        small("storage: a_csi_driver", csi::a_driver),
        first("storage: databases_move_with_their_volumes", csi::databases::survive),
        work("storage: other_sources", storage::other_sources),
        first("first_hour: nginx_and_redis", first_hour::web::nginx_and_redis),
        first("first_hour: wordpress_and_mariadb", first_hour::blog::wordpress)
            .with_ignored_flag(!(software && first_hour::blog::is_here())),
        first("first_hour: postgresql", first_hour::database::postgres),
        hurt("a_restarted_agent_finds_its_pods", nodes::restarted_agent),
        hurt("a_lost_node_is_replaced_and_adopted", nodes::lost_and_adopted),
        hurt("a_drill_measures_what_it_predicted", nodes::a_drill),
        hurt("pods_move_to_emptier_nodes", nodes::rebalanced),
        hurt("what_must_not_run_twice_moves_fenced", fencing::one_at_a_time).with_ignored_flag(!busybox),
        hurt("when_most_nodes_are_silent_nothing_is_evicted", nodes::most_are_silent),
        hurt("silence_alone_never_withdraws_the_last_endpoints", nodes::last_endpoints),
        hurt("every_server_keeps_an_image_while_it_has_a_name", images::on_every_server).with_ignored_flag(!busybox),
        hurt("a_killed_leader_loses_no_write", servers::leader_killed),
        hurt("a_stopped_leader_is_succeeded", servers::leader_stopped),
        hurt("a_leader_cut_off_is_succeeded", servers::leader_cut_off),
        hurt("a_follower_cut_off_catches_up", servers::follower_cut_off),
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

fn apart(run: impl FnOnce() -> anyhow::Result<()>) -> Result<(), Failed> {
    let _one = MACHINES.lock().unwrap_or_else(PoisonError::into_inner);
    run().map_err(failed)
}

fn failed(error: anyhow::Error) -> Failed {
    format!("{error:#}").into()
}
