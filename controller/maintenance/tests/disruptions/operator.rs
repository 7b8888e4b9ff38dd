//! The commands of an operator, who reads each dry run and then runs the command.

use skiff_maintenance::{Record, Refusal, Requester, World, submit, submit_reboot};
use skiff_routes::MachineKind;
use skiff_routes::operations::{DrainRequest, Line, Request, Start, Target, UpgradeRequest, VolumeMove};
use skiff_routes::reboot::{self, Selection};
use skiff_storage::local_volumes::LocalVolume;
use skiff_test_support::Random;
use skiff_view::View;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Verb {
    Drain,
    Rebalance,
    Reboot,
    Window,
    Removal,
    Upgrade,
}

#[derive(Clone, Debug)]
pub struct Command {
    pub verb: Verb,
    pub node: String,
    /// `--all` for a reboot, and `--move-volumes` for a drain.
    pub is_thorough: bool,
    pub no_downtime: bool,
    /// The second in which it is entered.
    pub at: i64,
}

pub fn text(line: &Line) -> String {
    let (Line::Stdout(text) | Line::Stderr(text) | Line::Step(text)) = line;
    text.clone()
}

impl Command {
    pub fn generate(nodes: &[String], at: i64, random: &mut Random) -> Command {
        use Verb::{Drain, Rebalance, Reboot, Removal, Upgrade, Window};

        let verb =
            random.choose(&[Drain, Drain, Drain, Rebalance, Rebalance, Reboot, Reboot, Window, Removal, Upgrade]);
        // The first node has the most pods.
        let node = if random.percent(50) { &nodes[0] } else { random.pick(nodes) };
        let no_downtime = matches!(verb, Drain | Reboot) && random.percent(20);
        Command { verb, node: node.clone(), is_thorough: random.percent(50), no_downtime, at }
    }

    /// Returns the sentences of the dry run.
    pub fn enter(&self, record: &mut Record, world: World<'_>) -> Result<Vec<String>, Refusal> {
        let drain = DrainRequest {
            node: self.node.clone(),
            move_volumes: self.is_thorough,
            moves: if self.is_thorough { volume_moves(world.view, &self.node) } else { Vec::new() },
            delete_emptydir_data: true,
            no_downtime: self.no_downtime,
            force: false,
        };
        // The command prints these itself.
        let moved = drain.moves.iter().filter(|_| matches!(self.verb, Verb::Drain | Verb::Removal));
        let mut sentences: Vec<_> =
            moved.map(|moved| format!("the pod d/{} is interrupted", moved.volumes[0])).collect();

        let request = match self.verb {
            Verb::Drain => Request::Drain(drain),
            Verb::Removal => Request::Removal { drain, is_drainable: true, force: false },
            Verb::Rebalance => Request::Rebalance { margin: 200, max: 10 },
            Verb::Upgrade => Request::Upgrade(upgrade(world.view)),
            Verb::Reboot => return self.reboot(record, world),
            Verb::Window => return Ok(Vec::new()),
        };

        let dry_run = submit(record, &Start { request: request.clone(), dry_run: true }, &Requester::default(), world)?;
        submit(record, &Start { request, dry_run: false }, &Requester::default(), world)?;
        sentences.extend(dry_run.plan.lines.iter().map(text));
        Ok(sentences)
    }

    fn reboot(&self, record: &mut Record, world: World<'_>) -> Result<Vec<String>, Refusal> {
        let request = |dry_run| reboot::Request::Start {
            selection: if self.is_thorough { Selection::All } else { Selection::Named([self.node.clone()].into()) },
            timeout_seconds: 300,
            dry_run,
            no_downtime: self.no_downtime,
            requester: String::new(),
        };
        let plan = submit_reboot(record, &request(true), world)?.plan.unwrap();
        submit_reboot(record, &request(false), world)?;

        // The command prints a heading for each of these lists.
        let mut sentences = Vec::new();
        for machine in plan.machines {
            sentences.extend(machine.restarted.iter().map(|pod| format!("the pod {pod} is interrupted")));
            sentences.extend(machine.interrupted.iter().map(|pod| format!("{pod}, is interrupted")));
            sentences.extend(machine.lost.iter().map(|pod| format!("the pod {pod} is lost")));
            sentences.extend(machine.warnings);
        }
        Ok(sentences)
    }
}

fn volume_moves(view: &View, from: &str) -> Vec<VolumeMove> {
    let Some((to, _)) = view.nodes.iter().find(|(key, _)| key.name != from) else { return Vec::new() };

    let volumes = view
        .persistent_volumes
        .iter()
        .filter(|(_, volume)| LocalVolume::of(volume).is_some_and(|local| local.node == from));
    volumes.map(|(key, _)| VolumeMove { volumes: vec![key.name.clone()], to: to.name.clone(), bytes: 0 }).collect()
}

fn upgrade(view: &View) -> UpgradeRequest {
    let targets = view.nodes.iter().map(|(key, _)| Target {
        kind: MachineKind::Server,
        name: key.name.clone(),
        sha256: "new".into(),
        is_pending: true,
        is_on_trial: false,
    });
    UpgradeRequest { targets: targets.collect(), timeout_seconds: 120, min_ready_seconds: 2 }
}
