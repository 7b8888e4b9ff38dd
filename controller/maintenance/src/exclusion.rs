//! The one table that says which operations exclude each other.

use serde::{Deserialize, Serialize};
use skiff_health::text::names;
use skiff_routes::operations::Request;
use skiff_storage::volume_moves::Move;
use std::collections::BTreeSet;

/// In the order of the table's rows and columns.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    Drain,
    Rebalance,
    Removal,
    /// A reboot that has stopped is no activity, so that its cause can be repaired.
    Reboot,
    Upgrade,
    VolumeMove,
    Restore,
    StorageChange,
    /// That of a machine which is already gone.
    Deletion,
    /// It only waits for its last machine.
    CancelledReboot,
}

/// When two kinds exclude each other: always, never, or if they have a node or a volume in common.
#[derive(Clone, Copy)]
enum Rule {
    Yes,
    No,
    Node,
    Volume,
}

/// The table is symmetric, so each row ends at its own column. Two moves of one volume meet in its annotation.
#[rustfmt::skip]
const TABLE: [&[Rule]; 10] = {
    use Rule::{No, Node, Volume, Yes};
    [
        //                      Drain Rebal Remov Reboot Upgr Move    Rest Stor Del Cancelled
        /* Drain */           &[Yes],
        /* Rebalance */       &[Yes,  Yes],
        /* Removal */         &[Yes,  Yes,  Yes],
        /* Reboot */          &[Yes,  Yes,  Yes,  Yes],
        /* Upgrade */         &[Yes,  Yes,  Yes,  Yes,   Yes],
        /* VolumeMove */      &[Node, No,   Node, Yes,   Yes, No],
        /* Restore */         &[Node, No,   Node, Yes,   Yes, Volume, No],
        /* StorageChange */   &[No,   No,   Node, Yes,   Yes, No,     No,  No],
        /* Deletion */        &[No,   No,   No,   Node,  No,  No,     No,  No,  No],
        /* CancelledReboot */ &[Node, No,   Yes,  Yes,   Yes, Node,   Node, No, No, Yes],
    ]
};

/// Work that runs, or is about to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Activity {
    pub kind: Kind,
    pub nodes: BTreeSet<String>,
    pub volumes: BTreeSet<String>,
}

impl Activity {
    pub fn new<'n>(kind: Kind, nodes: impl IntoIterator<Item = &'n String>) -> Activity {
        Activity { kind, nodes: nodes.into_iter().cloned().collect(), volumes: BTreeSet::new() }
    }

    pub fn of_move(moving: &Move) -> Activity {
        let volumes = moving.volumes.iter().map(|volume| volume.name.clone()).collect();
        Activity { volumes, ..Activity::new(Kind::VolumeMove, [&moving.from, &moving.to]) }
    }

    pub(crate) fn of_request(request: &Request) -> Activity {
        match request {
            Request::Drain(drain) => Activity::new(Kind::Drain, [&drain.node]),
            Request::Rebalance { .. } => Activity::new(Kind::Rebalance, []),
            Request::Removal { drain, .. } => Activity::new(Kind::Removal, [&drain.node]),
            Request::Deletion { name } => Activity::new(Kind::Deletion, [name]),
            Request::Upgrade(_) => Activity::new(Kind::Upgrade, []),
        }
    }

    pub fn excludes(&self, other: &Activity) -> bool {
        let row = self.kind as usize;
        let column = other.kind as usize;

        match TABLE[row.max(column)][row.min(column)] {
            Rule::Yes => true,
            Rule::No => false,
            Rule::Node => !self.nodes.is_disjoint(&other.nodes),
            Rule::Volume => !self.volumes.is_disjoint(&other.volumes),
        }
    }

    /// Whether it waits for its turn behind an activity that excludes it. Otherwise it is rejected.
    pub(crate) fn queues_behind(&self, other: &Activity) -> bool {
        use Kind::{Drain, Rebalance, Removal, VolumeMove};

        matches!((self.kind, other.kind), (Drain | Rebalance | Removal, Drain | Rebalance | Removal | VolumeMove))
    }

    /// The error for a request that it excludes.
    pub(crate) fn objection(&self) -> String {
        match self.kind {
            Kind::Reboot | Kind::CancelledReboot => {
                "machines are being rebooted; wait with `skiff reboot --resume`, or run `skiff reboot --cancel`".into()
            }
            Kind::Upgrade => "`skiff upgrade` is running; try again when it has ended".into(),
            Kind::StorageChange => {
                format!("{self} is in progress; see `skiff storage status`, and try again when it has ended")
            }
            _ => format!("{self} is in progress; see `skiff status`, and try again when it has ended"),
        }
    }
}

/// It names no tenant's object.
impl std::fmt::Display for Activity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let nodes = names(self.nodes.iter().map(String::as_str));
        match self.kind {
            Kind::Drain => write!(f, "the drain of node {nodes}"),
            Kind::Rebalance => f.write_str("a rebalance"),
            Kind::Removal | Kind::Deletion => write!(f, "the removal of {nodes}"),
            Kind::Reboot | Kind::CancelledReboot if nodes.is_empty() => f.write_str("the end of a reboot"),
            Kind::Reboot | Kind::CancelledReboot => write!(f, "the reboot of {nodes}"),
            Kind::Upgrade => f.write_str("an upgrade"),
            Kind::VolumeMove => write!(f, "a volume move on {nodes}"),
            Kind::Restore => f.write_str("a restore"),
            Kind::StorageChange => f.write_str("a change of replicated storage"),
        }
    }
}
