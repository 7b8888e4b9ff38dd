//! Lists and dispatches the simulation's scenarios (`Play`, also called worlds), such as Jobs, DaemonSets and storage.
//! They share the control plane and nodes, and differ in client behavior.

use crate::members;
use crate::order::{self, ScriptedWrite};
use crate::rng::Rng;
use crate::world::World;
use crate::{claims, clients, daemons, jobs, loads, places};
use std::collections::VecDeque;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Play {
    /// Deployments and related objects.
    Anything,
    /// Scripted writes and nodes come from the run's seed, and everything else from this one.
    Wishes(u64),
    /// StatefulSets with node failures.
    Members,
    /// Jobs and CronJobs.
    Jobs,
    /// DaemonSets on changing nodes, and ReplicationControllers.
    Daemons,
    /// PVCs and their pods.
    Claims,
    /// Pods with placement constraints.
    Places,
    /// An HPA, and preempting pods.
    Loads,
}

/// Each seed runs in all of these.
pub const ALL: &[Play] =
    &[Play::Anything, Play::Members, Play::Jobs, Play::Daemons, Play::Claims, Play::Places, Play::Loads];

impl Play {
    pub fn name(self) -> &'static str {
        match self {
            Play::Anything => "anything",
            Play::Wishes(_) => "wishes",
            Play::Members => "members",
            Play::Jobs => "jobs",
            Play::Daemons => "daemons",
            Play::Claims => "claims",
            Play::Places => "places",
            Play::Loads => "loads",
        }
    }

    /// Whether the world has StatefulSets, whose pods must never run twice.
    pub fn has_members(self) -> bool {
        matches!(self, Play::Members | Play::Claims)
    }

    /// The scripted writes, for worlds without random clients.
    pub fn wishes(self, rng: &mut Rng) -> Vec<VecDeque<ScriptedWrite>> {
        match self {
            Play::Wishes(_) => order::wishes(rng),
            Play::Members => members::wishes(rng),
            _ => Vec::new(),
        }
    }

    /// The longest time between two client writes.
    pub fn pause_ms(self) -> u64 {
        match self {
            Play::Anything => 1200,
            // Bindings are checked only after a quiet period.
            Play::Places => 4000,
            _ => 2000,
        }
    }
}

/// Creates the initial objects.
pub async fn begin(world: &mut World) {
    match world.play {
        Play::Jobs => jobs::begin(world).await,
        Play::Daemons => daemons::begin(world).await,
        Play::Claims => claims::begin(world).await,
        Play::Places => places::begin(world).await,
        Play::Loads => loads::begin(world).await,
        _ => clients::populate(world).await,
    }
}

/// One random client write.
pub async fn act(world: &mut World) {
    match world.play {
        Play::Jobs => jobs::act(world).await,
        Play::Daemons => daemons::act(world).await,
        Play::Claims => claims::act(world).await,
        Play::Places => places::act(world).await,
        Play::Loads => loads::act(world).await,
        _ => clients::act(world).await,
    }
}
