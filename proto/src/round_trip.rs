//! The time that the timeouts between an agent and a distant server allow for packet loss.

use std::time::Duration;

/// A shorter round trip is that of one site, whose timeouts stay as they are.
const DISTANT: Duration = Duration::from_millis(5);
/// TCP needs about this long to deliver a segment that is lost three times in a row, with its backoff.
const ROUND_TRIPS: u32 = 16;
/// Also bounds what a node gains by reporting a false round trip.
const ALLOWANCE_MAX: Duration = Duration::from_secs(3);

/// How much longer a connection with this round trip may be silent.
pub fn allowance(round_trip: Duration) -> Duration {
    if round_trip < DISTANT { Duration::ZERO } else { round_trip.saturating_mul(ROUND_TRIPS).min(ALLOWANCE_MAX) }
}
