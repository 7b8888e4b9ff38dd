//! Decides how much of the budget one user may take.
//!
//! A few users could fill fixed shares and leave nothing. So a share is a multiple of the free memory, and each user
//! who fills one leaves most of the rest.

/// The size of a user's share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Class {
    /// Administrators and the cluster's own components: three quarters of what others leave.
    System,
    /// A quarter of what others leave, and nothing of the budget's last eighth.
    Tenant,
}

/// The budget as one user sees it, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Balance {
    pub class: Class,
    pub capacity: usize,
    /// By all users.
    pub used: usize,
}

impl Balance {
    fn free(self) -> usize {
        self.capacity.saturating_sub(self.used)
    }

    fn available(self) -> usize {
        match self.class {
            Class::System => self.free(),
            Class::Tenant => self.free().saturating_sub(self.capacity / 8),
        }
    }

    /// Whether a user who has `held` bytes may reserve more. The last reservation may exceed the share, so that a list
    /// that is larger than a share can be read.
    pub fn admits(self, held: usize, bytes: usize) -> bool {
        let share = match self.class {
            Class::System => self.free().saturating_mul(3),
            Class::Tenant => self.free() / 3,
        };
        held < share && bytes < self.available()
    }

    /// Whether the streams of a user with this many unread bytes may produce more. A user who has read everything
    /// always may, so open streams continue however full the budget is.
    pub fn may_produce(self, unread: usize) -> bool {
        match self.class {
            Class::System => unread <= self.available(),
            Class::Tenant => unread <= self.available() / 8,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Class::{System, Tenant};
    use super::*;

    #[test]
    fn a_share_is_a_part_of_what_others_leave() {
        for (class, others, held, bytes, expected) in [
            (Tenant, 0, 127, 1, true),
            (Tenant, 0, 128, 1, false),
            (Tenant, 0, 10, 256, true),
            (Tenant, 128, 95, 1, true),
            (Tenant, 128, 96, 1, false),
            (Tenant, 384, 0, 1, true),
            (Tenant, 448, 0, 1, false),
            (System, 448, 0, 1, true),
            (System, 0, 383, 1, true),
            (System, 0, 384, 1, false),
            (System, 0, 256, 256, false),
            (System, 600, 0, 1, false),
        ] {
            let balance = Balance { class, capacity: 512, used: others + held };
            assert_eq!(balance.admits(held, bytes), expected, "{balance:?}: {held} + {bytes}");
            assert!(balance.may_produce(0), "{balance:?}");
        }
    }
}
