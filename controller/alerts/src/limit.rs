//! Rate limits on firing messages: one for each namespace, one for all namespaces, and one for the cluster's own
//! incidents, which tenants therefore cannot delay.
//!
//! Each is a token bucket, stored as the time at which it is full again.

use crate::ledger::Ledger;
use jiff::{SignedDuration, Timestamp};

/// The scope of all namespaces together.
pub const TENANTS: &str = "*";

struct Limit {
    burst: i32,
    refill: SignedDuration,
    /// Bounds the ledger's size.
    open_max: usize,
}

fn limit_of(scope: &str) -> Limit {
    match scope {
        "" => Limit { burst: 20, refill: SignedDuration::from_mins(2), open_max: usize::MAX },
        // An incident has up to three messages. So tenants send at most 204 of ntfy.sh's 250 messages a day.
        TENANTS => Limit { burst: 20, refill: SignedDuration::from_mins(30), open_max: 100 },
        _ => Limit { burst: 10, refill: SignedDuration::from_mins(40), open_max: 25 },
    }
}

/// The time until the bucket is full. A debt beyond the burst comes from a step of the clock, and does not count.
fn debt(ledger: &Ledger, scope: &str, now: Timestamp) -> SignedDuration {
    let limit = limit_of(scope);
    let debt = ledger.limits.get(scope).map(|full| full.duration_since(now)).unwrap_or_default();
    if debt.is_negative() || debt > limit.refill * (limit.burst + 1) { SignedDuration::ZERO } else { debt }
}

/// How many more incidents a scope may announce now.
pub fn available(ledger: &Ledger, scope: &str, now: Timestamp) -> usize {
    let limit = limit_of(scope);
    let credit = limit.refill * limit.burst - debt(ledger, scope, now);
    let tokens = usize::try_from(credit.as_secs() / limit.refill.as_secs()).unwrap_or(0);

    let is_within = |other: &str| other == scope || (scope == TENANTS && !other.is_empty());
    let open = ledger.incidents.values().filter(|incident| is_within(&incident.scope)).count();
    tokens.min(limit.open_max.saturating_sub(open))
}

pub fn charge(ledger: &mut Ledger, scope: &str, now: Timestamp) {
    let debt = debt(ledger, scope, now) + limit_of(scope).refill;

    ledger.limits.retain(|_, full| *full > now);
    ledger.limits.insert(scope.into(), now.checked_add(debt).unwrap_or(now));
}
