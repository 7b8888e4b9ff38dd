//! The worlds there are. The control plane and the nodes are the same in each; what differs is what clients do there.

use crate::members;
use crate::order::{self, Wish};
use crate::rng::Rng;
use crate::world::World;
use crate::{claims, clients, daemons, jobs, loads, places};
use std::collections::VecDeque;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Play {
    /// Deployments, and all that is around them.
    Anything,
    /// Wishes and nodes come from the seed, and everything else from this one.
    Wishes(u64),
    /// StatefulSets, whose nodes go.
    Members,
    /// Jobs and CronJobs.
    Jobs,
    /// DaemonSets on nodes that change, and ReplicationControllers.
    Daemons,
    /// Claims of storage, and who uses them.
    Claims,
    /// Pods with rules about where they may be.
    Places,
    /// An autoscaler, and pods that take the room of others.
    Loads,
}

/// Each seed lives in all of these.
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

    /// There are StatefulSets, whose pods run once.
    pub fn has_members(self) -> bool {
        matches!(self, Play::Members | Play::Claims)
    }

    /// What is written by whom, where clients do not write anything.
    pub fn wishes(self, rng: &mut Rng) -> Vec<VecDeque<Wish>> {
        match self {
            Play::Wishes(_) => order::wishes(rng),
            Play::Members => members::wishes(rng),
            _ => Vec::new(),
        }
    }

    /// The longest time between two writes of clients.
    pub fn pause_ms(self) -> u64 {
        match self {
            Play::Anything => 1200,
            // What is bound is looked at when nothing else has happened for a while.
            Play::Places => 4000,
            _ => 2000,
        }
    }
}

/// There is something to begin with.
pub async fn begin(world: &mut World) {
    match world.play {
        Play::Jobs => jobs::begin(world).await,
        Play::Daemons => daemons::begin(world).await,
        Play::Claims => claims::begin(world).await,
        Play::Places => places::begin(world).await,
        Play::Loads => loads::begin(world).await,
        _ => clients::move_in(world).await,
    }
}

/// One write of somebody's.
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
