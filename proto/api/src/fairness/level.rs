//! A PriorityLevelConfiguration, and what becomes of its shares: so many requests under way at the same time.

use crate::meta;
use serde_json::Value;

/// How many seats (requests under way) a level has, and what becomes of those that find none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Its part of the server's seats.
    pub nominal: u32,
    /// What it never lends: so many are free for it at any time.
    pub kept: u32,
    /// What it may have at most, with all that others lend.
    pub most: u32,
    /// How many queues there are; 0 where nothing waits: it is refused at once.
    pub queues: u32,
    /// Over how many of them the requests of one flow are spread.
    pub hand: u32,
    /// How many requests one queue takes.
    pub queue_length_max: u32,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Level {
    pub name: String,
    pub uid: String,
    /// None where nothing is limited.
    limited: Option<Limited>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Limited {
    shares: u32,
    lendable_percent: u32,
    borrowing_percent_max: Option<u32>,
    queues: u32,
    hand: u32,
    queue_length_max: u32,
}

impl Level {
    /// Reads an object. What is odd in it counts as 0.
    pub fn read(object: &Value) -> Level {
        let number = |path: &[&str]| {
            let path = [&["spec", "limited"], path].concat();
            meta::i64_at(object, &path).map(|number| u32::try_from(number).unwrap_or(0))
        };
        let queuing = |key: &str| number(&["limitResponse", "queuing", key]).unwrap_or(0);
        let limited = Limited {
            shares: number(&["nominalConcurrencyShares"]).unwrap_or(0),
            lendable_percent: number(&["lendablePercent"]).unwrap_or(0).min(100),
            borrowing_percent_max: number(&["borrowingLimitPercent"]),
            queues: queuing("queues"),
            hand: queuing("handSize"),
            queue_length_max: queuing("queueLengthLimit"),
        };
        let is_exempt = meta::str_at(object, &["spec", "type"]) == "Exempt";
        let limited = (!is_exempt).then_some(limited);
        Level { name: meta::name(object).into(), uid: meta::uid(object).into(), limited }
    }

    pub fn is_exempt(&self) -> bool {
        self.limited.is_none()
    }

    pub fn shares(&self) -> u32 {
        self.limited.map_or(0, |limited| limited.shares)
    }

    /// What it has of a server's `seats`, where all levels together have so many `shares`; None where nothing is limited.
    pub fn limits(&self, seats: u32, shares: u64) -> Option<Limits> {
        let own = self.limited?;
        let part = |of: u64, number: u64, whole: u64| u32::try_from(of.saturating_mul(number).div_ceil(whole.max(1)));
        let nominal = part(seats.into(), own.shares.into(), shares).unwrap_or(u32::MAX);
        let percent = |percent: u32| {
            let rounded = (u64::from(nominal) * u64::from(percent) + 50) / 100;
            u32::try_from(rounded).unwrap_or(u32::MAX)
        };
        let borrows = own.borrowing_percent_max.map_or(u32::MAX, percent);
        Some(Limits {
            nominal,
            kept: nominal - percent(own.lendable_percent).min(nominal),
            most: nominal.saturating_add(borrows),
            queues: own.queues,
            hand: own.hand,
            queue_length_max: own.queue_length_max,
        })
    }
}
