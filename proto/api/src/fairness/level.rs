//! PriorityLevelConfiguration parsing and concurrency limits.

use skiff_json::Value;
use skiff_types::meta;

/// A priority level's seats (concurrent requests) and queuing settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The level's share of the server's seats.
    pub nominal: u32,
    /// Seats that are never lent, and so are always available to this level.
    pub reserved: u32,
    /// Maximum seats, including borrowed ones.
    pub max: u32,
    /// Number of queues. With 0, excess requests are rejected immediately.
    pub queues: u32,
    /// Number of queues over which one flow is sharded.
    pub hand_size: u32,
    /// Maximum requests per queue.
    pub queue_length_max: u32,
}

#[derive(Clone, Debug, PartialEq)]
pub struct PriorityLevel {
    pub name: String,
    pub uid: String,
    /// `None` for an exempt level.
    limited: Option<Limited>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Limited {
    shares: u32,
    lendable_percent: u32,
    borrowing_percent_max: Option<u32>,
    queues: u32,
    hand_size: u32,
    queue_length_max: u32,
}

impl PriorityLevel {
    /// Parses a PriorityLevelConfiguration. Malformed numbers become 0.
    pub fn read(object: &Value) -> PriorityLevel {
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
            hand_size: queuing("handSize"),
            queue_length_max: queuing("queueLengthLimit"),
        };

        let is_exempt = meta::str_at(object, &["spec", "type"]) == "Exempt";
        let limited = (!is_exempt).then_some(limited);
        PriorityLevel { name: meta::name(object).into(), uid: meta::uid(object).into(), limited }
    }

    pub fn is_exempt(&self) -> bool {
        self.limited.is_none()
    }

    pub fn shares(&self) -> u32 {
        self.limited.map_or(0, |limited| limited.shares)
    }

    /// The level's limits, given the server's `seats` and the total `shares` of all levels. `None` if the level is
    /// exempt.
    pub fn limits(&self, seats: u32, shares: u64) -> Option<Limits> {
        let limited = self.limited?;
        let share_of =
            |seats: u64, number: u64, total: u64| u32::try_from(seats.saturating_mul(number).div_ceil(total.max(1)));

        let nominal = share_of(seats.into(), limited.shares.into(), shares).unwrap_or(u32::MAX);
        let percent = |percent: u32| {
            let rounded = (u64::from(nominal) * u64::from(percent) + 50) / 100;
            u32::try_from(rounded).unwrap_or(u32::MAX)
        };
        let borrow_limit = limited.borrowing_percent_max.map_or(u32::MAX, percent);

        Some(Limits {
            nominal,
            reserved: nominal - percent(limited.lendable_percent).min(nominal),
            max: nominal.saturating_add(borrow_limit),
            queues: limited.queues,
            hand_size: limited.hand_size,
            queue_length_max: limited.queue_length_max,
        })
    }
}
