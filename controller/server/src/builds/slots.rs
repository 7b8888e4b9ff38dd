//! Bounds the builds of one namespace on this server. Each holds its Dockerfile and secrets in memory while it waits.

use parking_lot::Mutex;

pub const BUILDS_MAX: usize = 8;

/// The namespace of each build.
static TAKEN: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub struct Slot(String);

impl Slot {
    pub fn take(namespace: &str) -> Option<Slot> {
        let mut taken = TAKEN.lock();
        if taken.iter().filter(|other| *other == namespace).count() >= BUILDS_MAX {
            return None;
        }

        taken.push(namespace.into());
        Some(Slot(namespace.into()))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = TAKEN.lock();
        if let Some(index) = taken.iter().position(|other| *other == self.0) {
            taken.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_uses_up_only_its_own_slots() {
        let mut slots: Vec<_> = (0..=BUILDS_MAX).filter_map(|_| Slot::take("busy")).collect();
        assert_eq!(slots.len(), BUILDS_MAX);
        assert!(Slot::take("other").is_some());

        slots.pop();
        assert!(Slot::take("busy").is_some());
    }
}
