//! Pod IP allocation (IPAM) for one node. State is in memory only and rebuilt from pod devices at startup, so addresses
//! cannot leak.

use skiff_netlink::Cidr;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Addresses reserved at the start of the range: one for the overlay device and one for the node.
const RESERVED: u64 = 2;

/// The addresses of one node's pods.
#[derive(Debug, Clone)]
pub struct AddressPool {
    range: Cidr,
    allocated: BTreeSet<IpAddr>,
    next: u64,
}

impl AddressPool {
    pub fn new(range: Cidr) -> AddressPool {
        AddressPool { range, allocated: BTreeSet::new(), next: RESERVED }
    }

    /// The number of allocatable addresses.
    pub fn capacity(&self) -> u64 {
        self.range.size().saturating_sub(RESERVED + 1)
    }

    /// Allocates round-robin, so that traffic for a stopped pod is unlikely to reach a new one.
    pub fn allocate(&mut self) -> Option<IpAddr> {
        let last = self.range.size().saturating_sub(1);
        let span = last.checked_sub(RESERVED).filter(|span| *span > 0)?;
        if self.allocated.len() as u64 >= span {
            return None;
        }

        for step in 0..span {
            let offset = RESERVED + (self.next - RESERVED).wrapping_add(step) % span;
            let address = self.range.nth(offset)?;
            if self.allocated.insert(address) {
                self.next = RESERVED + (offset - RESERVED + 1) % span;
                return Some(address);
            }
        }
        None
    }

    /// Marks an address found in use; false when it is outside the range or taken.
    pub fn adopt(&mut self, address: IpAddr) -> bool {
        self.range.contains(address) && self.allocated.insert(address)
    }

    pub fn free(&mut self, address: IpAddr) {
        self.allocated.remove(&address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocates_round_robin() {
        let mut pool = AddressPool::new("10.42.1.0/29".parse().unwrap());
        let address = |n| IpAddr::from([10, 42, 1, n]);

        assert_eq!(pool.capacity(), 5);
        assert!(pool.adopt(address(3)) && !pool.adopt(address(3)) && !pool.adopt(IpAddr::from([10, 42, 2, 3])));
        assert_eq!([pool.allocate(), pool.allocate()], [Some(address(2)), Some(address(4))]);

        pool.free(address(2));
        assert_eq!(
            [pool.allocate(), pool.allocate(), pool.allocate(), pool.allocate()],
            [Some(address(5)), Some(address(6)), Some(address(2)), None]
        );

        pool.free(address(6));
        assert_eq!(pool.allocate(), Some(address(6)));
    }

    #[test]
    fn tiny_ranges_hold_nothing_and_do_not_panic() {
        for range in ["10.42.1.0/30", "10.42.1.0/31", "10.42.1.1/32"] {
            let mut pool = AddressPool::new(range.parse().unwrap());
            let allocated: Vec<_> = std::iter::from_fn(|| pool.allocate()).take(9).collect();
            assert!(allocated.len() <= 1, "{range}: {allocated:?}");
        }
    }
}
