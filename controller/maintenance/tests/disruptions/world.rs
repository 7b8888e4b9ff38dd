//! One case: a cluster with its applications, one or two commands, and changes of the leader.

use crate::api::{Api, NAMESPACE, core, time};
use crate::apps::{App, Fault};
use crate::control::Control;
use crate::judge::Judge;
use crate::machines::{Flaw, Machines, State};
use crate::operator::{Command, Verb, text};
use skiff_base::quorum::Voter;
use skiff_json::json;
use skiff_maintenance::{Effect, Failure, Observations, Record, Requester, Response, Results, Work, World};
use skiff_routes::agent::RebootStatus;
use skiff_routes::operations::{self, Request, Start, VolumeMove};
use skiff_routes::reboot::{Selection, Step};
use skiff_routes::upgrade::{Action, MachineStatus};
use skiff_storage::local_volumes::location_spec;
use skiff_test_support::Random;
use skiff_view::Key;
use std::collections::{BTreeMap, BTreeSet};

const SECONDS_MAX: i64 = 20_000;
/// While nothing happens, each tick is longer than the last, up to this many seconds.
const TICK_SECONDS_MAX: i64 = 40;

struct Cluster {
    random: Random,
    api: Api,
    machines: Machines,
    apps: Vec<App>,
    judge: Judge,
    record: Record,
    seen: Observations,
    /// `None` during an election, which ends in the second `elected_at`.
    control: Option<Control>,
    elected_at: i64,
    /// The operations that waited for their turn, and so printed their plan then.
    queued: BTreeSet<u64>,
    outcomes: Vec<String>,
}

/// Returns the outcomes of the operations and the harms that occurred, or the first violation.
pub fn run(seed: u64, flaw: Option<Flaw>) -> Result<Vec<String>, String> {
    let mut cluster = Cluster::new(seed, flaw);
    let nodes: Vec<_> = cluster.machines.by_name.keys().cloned().collect();
    let started = cluster.api.second;

    let mut commands = vec![Command::generate(&nodes, started, &mut cluster.random)];
    if cluster.random.percent(50) {
        let at = started + cluster.random.choose(&[0, 3, 10, 40, 150]);
        commands.push(Command::generate(&nodes, at, &mut cluster.random));
        cluster.outcomes.push("a pair of commands".into());
    }
    cluster.judge.forbids_outages = commands.iter().all(|command| command.no_downtime);

    let is_harmless = cluster.apps.iter().all(App::is_harmless) && cluster.apps.iter().all(|app| app.cpus == 0);
    let must_complete = is_harmless && nodes.len() >= 3 && cluster.seen.voters.len() == 3;
    let must_complete = must_complete && matches!(commands[..], [Command { no_downtime: false, .. }]);

    cluster.live(commands)?;
    cluster.collect_outcomes();
    match cluster.outcomes.iter().find(|outcome| outcome.ends_with("refused") || outcome.ends_with("stopped")) {
        Some(outcome) if must_complete => Err(format!("nothing was in the way, but: {outcome}")),
        _ => Ok(cluster.outcomes),
    }
}

impl Cluster {
    fn new(seed: u64, flaw: Option<Flaw>) -> Cluster {
        let mut random = Random::new(seed);
        let mut api = Api::new();
        let mut machines = Machines { flaw, ..Machines::default() };
        let nodes: Vec<_> = (0..random.choose(&[1, 2, 2, 3, 3, 3, 4])).map(|index| format!("n{index}")).collect();
        let apps: Vec<_> = (0..1 + random.index(4)).map(|index| App::generate(index, &mut random)).collect();
        apps.iter().for_each(|app| api.trace(format_args!("{app:?}")));

        // Some nodes join only once the others are full or have everything.
        api.create("v1", "Namespace", json!({"metadata": {"name": NAMESPACE}}));
        let mut control = Control::new(&api);
        let (first, later) = nodes.split_at(1 + random.index(nodes.len()));
        apps.iter().for_each(|app| app.create(&mut api, random.pick(first).as_str()));
        for group in [first, later] {
            group.iter().for_each(|name| machines.add(&mut api, name, random.choose(&[2, 3, 8])));
            while !api.changes.is_empty() {
                api.second += 1;
                control.reconcile(&mut api);
                control.schedule(&mut api);
                machines.tick(&mut api, &apps);
            }
        }
        control.reconcile(&mut api);
        machines.is_set_up = true;

        for app in &apps {
            let key = Key::new(NAMESPACE, &app.name);
            match app.fault {
                Fault::LostSecret => api.remove(&core("secrets"), &key),
                Fault::LostKey => api.patch(&core("secrets"), &key, &json!({"data": {"k": null}})),
                Fault::None | Fault::LostImage => {}
            }
        }
        for machine in machines.by_name.values_mut() {
            machine.busy_until = random.choose(&[0, 0, 0, 60]);
        }

        let servers = &nodes[nodes.len() - if nodes.len() >= 3 && random.percent(80) { 3 } else { 1 }..];
        let voters = servers.iter().map(|name| Voter { name: name.clone(), is_up: true }).collect();
        Cluster {
            seen: Observations { leader: random.pick(servers).clone(), voters, ..Observations::default() },
            judge: Judge::new(&machines),
            record: Record::default(),
            control: Some(control),
            elected_at: 0,
            queued: BTreeSet::new(),
            outcomes: Vec::new(),
            random,
            api,
            machines,
            apps,
        }
    }

    fn live(&mut self, mut commands: Vec<Command>) -> Result<(), String> {
        let mut crashes = self.random.choose(&[0, 1, 3]);
        let mut idle_ticks = 0;

        while !commands.is_empty() || self.record.is_busy() || idle_ticks < 4 || self.is_changing() {
            let revision = self.api.view.revision;
            self.observe();

            if self.control.is_some() {
                let second = self.api.second;
                commands.extract_if(.., |command| command.at <= second).for_each(|command| self.enter(&command));

                let crashes_now = crashes > 0 && self.record.is_busy() && self.random.one_in(8);
                crashes -= i32::from(crashes_now);
                self.lead(crashes_now)?;
            }
            self.machines.tick(&mut self.api, &self.apps);
            self.apps.iter().try_for_each(|app| self.judge.watch(&self.machines, app))?;

            let is_idle = self.api.view.revision == revision && self.seen.results.is_empty() && self.control.is_some();
            idle_ticks = if is_idle { idle_ticks + 1 } else { 0 };
            self.api.second += (idle_ticks * idle_ticks).clamp(1, TICK_SECONDS_MAX);
            if self.api.second > SECONDS_MAX {
                return Err("the cluster does not come to rest".into());
            }
        }
        self.apps.iter().try_for_each(|app| self.judge.at_rest(&self.machines, app))
    }

    fn is_changing(&self) -> bool {
        self.machines.processes.values().any(|process| matches!(process.state, State::Starting | State::Stopping))
    }

    /// Also ends the leadership of a server that is down, and ends an election.
    fn observe(&mut self) {
        let second = self.api.second;
        for (name, machine) in &self.machines.by_name {
            let agent = RebootStatus {
                boot_id: self.machines.boot_id(name),
                is_needed: machine.boots == 0,
                busy: (second < machine.busy_until).then(|| "apt is running".into()),
                keeps_pods: true,
                ..RebootStatus::default()
            };
            self.seen.holdings.insert(name.clone(), Ok(Default::default()));
            self.seen.agents.insert(name.clone(), machine.down_until.map_or(Ok(agent), |_| Err("it is down".into())));
        }
        for voter in &mut self.seen.voters {
            voter.is_up = self.machines.by_name[&voter.name].down_until.is_none();
        }

        let mut up: Vec<_> =
            self.seen.voters.iter().filter(|voter| voter.is_up).map(|voter| voter.name.clone()).collect();
        let has_quorum = up.len() * 2 > self.seen.voters.len();
        if !has_quorum || !up.contains(&self.seen.leader) {
            self.control = None;
        }
        if self.control.is_some() || !has_quorum || second < self.elected_at {
            return;
        }

        if up.len() > 1 {
            up.retain(|name| *name != self.seen.leader);
        }
        self.seen.leader.clone_from(self.random.pick(&up));
        self.seen.results.clear();
        self.record = skiff_json::from_slice(&skiff_json::to_vec(&self.record).unwrap()).unwrap();
        self.record.take_over(self.api.now());
        self.control = Some(Control::new(&self.api));
        self.api.trace(format_args!("{} leads", self.seen.leader));
        self.outcomes.push("a change of the leader".into());
    }

    fn enter(&mut self, command: &Command) {
        if command.verb == Verb::Window {
            self.seen.window = Some(self.api.now()..time(SECONDS_MAX));
            self.judge.has_window = true;
        }

        let result =
            command.enter(&mut self.record, World { view: &self.api.view, seen: &self.seen, now: self.api.now() });
        self.api.trace(format_args!("{command:?}: {result:#?}"));
        match result {
            Ok(sentences) => self.judge.announced.extend(sentences),
            Err(_) => self.outcomes.push(format!("{:?} refused", command.verb)),
        }

        let queued = self.record.operations.iter().filter(|operation| operation.work == Work::Queued);
        self.queued.extend(queued.map(|operation| operation.id));
    }

    /// A leader that crashes has stored its step, and carried out only some of the effects.
    fn lead(&mut self, crashes: bool) -> Result<(), String> {
        let world = World { view: &self.api.view, seen: &self.seen, now: self.api.now() };
        let next = skiff_maintenance::advance(&self.record, world);
        for (old, new) in self.record.operations.iter().zip(&next.record.operations) {
            if old.state != new.state {
                self.api.trace(format_args!("{:?}", new.state));
            }
        }
        for new in next.record.operations.iter().filter(|new| self.queued.contains(&new.id)) {
            let printed = self.record.operation(new.id).map_or(0, |old| old.lines.len());
            self.judge.announced.extend(new.lines[printed..].iter().map(text));
        }
        self.record = next.record;

        let mut outcomes: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for (id, effect) in next.effects {
            self.check(&effect)?;
            if !crashes || self.random.percent(50) {
                outcomes.entry(id).or_default().push(self.carry_out(effect));
            }
        }
        self.seen.results = outcomes.into_iter().map(|(id, outcomes)| (id, Results::from_iter(outcomes))).collect();
        self.uninstall();

        if crashes {
            self.control = None;
            self.elected_at = self.api.second + self.random.choose(&[1, 3, 8]);
        }
        if let Some(control) = &mut self.control {
            control.reconcile(&mut self.api);
            // Sometimes the next round sees pods that have no node yet.
            if self.api.changes.is_empty() || self.random.percent(75) {
                control.schedule(&mut self.api);
            }
        }
        Ok(())
    }

    fn check(&self, effect: &Effect) -> Result<(), String> {
        let Effect::Reboot { node, .. } = effect else { return Ok(()) };
        if self.machines.by_name[node].busy_until > self.api.second {
            return Err(format!("{node} reboots under its package manager"));
        }

        let mut others = self.machines.by_name.iter().filter(|(name, _)| *name != node);
        let rebooting = others.find(|(_, machine)| machine.down_until.is_some_and(|until| until < i64::MAX));
        rebooting.map_or(Ok(()), |(other, _)| Err(format!("{node} reboots while {other} is down")))
    }

    fn carry_out(&mut self, effect: Effect) -> Result<Option<Response>, Failure> {
        match effect {
            Effect::Cordon(node) => self.api.cordon(&node, true),
            Effect::Uncordon(node) => self.api.cordon(&node, false),
            Effect::AskToMove(pod, _) | Effect::Evict(pod) if !self.api.evict(&pod, true) => {}
            Effect::AskToMove(pod, patch) => self.api.patch(&core("pods"), &pod.identity.key, &patch),
            Effect::Evict(pod) => assert!(self.api.evict(&pod, false)),
            Effect::Delete(..) => unreachable!("no drain is forced"),
            Effect::MoveVolumes(planned) => self.move_volume(&planned)?,
            Effect::HandOver => self.control = None,
            Effect::Reboot { node, boot_id } if boot_id == self.machines.boot_id(&node) => {
                let until = self.api.second + self.random.choose(&[3, 20]);
                self.machines.shut_down(&mut self.api, &node, until);
            }
            Effect::RemoveServer(name) => self.seen.voters.retain(|voter| voter.name != name),
            Effect::DeleteNode(name) => self.api.remove(&core("nodes"), &Key::new("", name)),
            Effect::Call(target, action) => {
                let binary = &mut self.machines.by_name.get_mut(&target.name).unwrap().binary;
                if let Action::Try { sha256, .. } = &action {
                    binary.clone_from(sha256);
                    self.control.take_if(|_| target.name == self.seen.leader);
                }
                let result = Ok(MachineStatus { sha256: binary.clone(), ..MachineStatus::default() });
                return Ok(Some(Response { target, action, result }));
            }
            Effect::Reboot { .. } | Effect::ReportSkipped { .. } => {}
        }
        Ok(None)
    }

    /// As the real move, it fails if the pod could not start or may not stop.
    fn move_volume(&mut self, VolumeMove { volumes, to, .. }: &VolumeMove) -> Result<(), Failure> {
        let name = &volumes[0];
        let claim = Key::new(NAMESPACE, name);
        let pods: Vec<_> = self.api.view.pods_with_claim(&claim).map(|(_, pod)| pod.clone()).collect();
        let has_fault = self.apps.iter().any(|app| app.name == *name && app.fault != Fault::None);
        if has_fault || pods.iter().any(|pod| !self.api.evict(pod, true)) {
            return Err(Failure::Final(format!("{claim} stays")));
        }

        for pod in pods {
            self.machines.processes.remove(&pod.identity.uid);
            self.api.remove(&core("pods"), &pod.identity.key);
        }
        self.api.patch(&core("persistentvolumes"), &Key::new("", name), &json!({"spec": location_spec(name, to, to)}));
        Ok(())
    }

    /// The command's half of a removal.
    fn uninstall(&mut self) {
        let mut reports = self
            .record
            .operations
            .iter()
            .filter_map(|operation| skiff_maintenance::progress(operation, &self.api.view));
        let Some(Request::Removal { drain, .. }) =
            reports.find(|report| report.awaits_uninstall).map(|report| report.request)
        else {
            return;
        };

        self.seen.voters.retain(|voter| voter.name != drain.node);
        self.machines.shut_down(&mut self.api, &drain.node, i64::MAX);

        let start = Start { request: Request::Deletion { name: drain.node }, dry_run: false };
        let world = World { view: &self.api.view, seen: &self.seen, now: self.api.now() };
        skiff_maintenance::submit(&mut self.record, &start, &Requester::default(), world).unwrap();
    }

    fn collect_outcomes(&mut self) {
        let mut ended = Vec::new();
        for operation in &self.record.operations {
            let verb = match operation.request {
                None => continue,
                Some(Request::Drain(_)) => Verb::Drain,
                Some(Request::Rebalance { .. }) => Verb::Rebalance,
                Some(Request::Removal { .. } | Request::Deletion { .. }) => Verb::Removal,
                Some(Request::Upgrade(_)) => Verb::Upgrade,
            };
            ended.push((verb, operation.state == operations::State::Done));
        }
        if let Some(run) = self.record.run() {
            self.api.trace(format_args!("{run:?}"));
            let verb = if run.selection == Selection::Window { Verb::Window } else { Verb::Reboot };
            ended.push((verb, run.machines.iter().all(|machine| machine.step == Step::Done)));
        }

        for (verb, is_complete) in ended {
            self.outcomes.push(format!("{verb:?} {}", if is_complete { "completed" } else { "stopped" }));
        }
        self.outcomes.extend(self.judge.harms.iter().map(|harm| format!("an announced {harm}")));
    }
}
