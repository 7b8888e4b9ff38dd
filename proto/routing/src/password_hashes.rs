//! The entries of a password file that the proxy checks.

/// Tenants choose the hashes, and any client can make the node compute one. These take about a second.
pub const BCRYPT_COST_MAX: u32 = 14;
const ROUNDS_MAX: u32 = 1_000_000;
/// The proxy checks no longer one.
pub const PASSWORD_BYTES_MAX: usize = 256;

pub fn is_supported(hash: &str) -> bool {
    let is_at_most = |text: &str, max| text.parse::<u32>().is_ok_and(|number| number <= max);
    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "apr1" | "1", _, _] => true,
        ["", "2a" | "2b" | "2y", cost, _] => is_at_most(cost, BCRYPT_COST_MAX),
        ["", "5" | "6", salt, _] => !salt.starts_with("rounds="),
        ["", "5" | "6", rounds, _, _] => {
            rounds.strip_prefix("rounds=").is_some_and(|count| is_at_most(count, ROUNDS_MAX))
        }
        _ => ["{SHA}", "{SSHA}", "{PLAIN}"].iter().any(|scheme| hash.starts_with(scheme)),
    }
}
