//! Enforces a pod's fencing lease in its shim process: the containers run until a deadline, and are then frozen or
//! killed so that a replacement can start safely.

use super::watchdog::Watchdog;
use crate::cgroup::Cgroup;
use crate::spec::LeaseState;
use crate::sys;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

enum Phase {
    /// The containers run without a lease.
    Released,
    Armed {
        deadline_ms: u64,
        freeze: bool,
        watchdog: Watchdog,
    },
    Frozen,
    /// Permanent.
    Killed,
}

pub struct Lease {
    /// The parent of the containers' cgroups.
    pod: Cgroup,
    /// Readable at the deadline, so that the helper reports the expiry.
    timer: OwnedFd,
    phase: Phase,
    freezes: u32,
}

impl Lease {
    pub fn new(pod: Cgroup) -> io::Result<Lease> {
        // SAFETY: no pointers; on success the descriptor is new and ours.
        let timer = unsafe {
            let fd = libc::timerfd_create(libc::CLOCK_BOOTTIME, libc::TFD_CLOEXEC | libc::TFD_NONBLOCK);
            OwnedFd::from_raw_fd(sys::check(fd as libc::c_long)? as RawFd)
        };
        Ok(Lease { pod, timer, phase: Phase::Released, freezes: 0 })
    }

    pub fn timer(&self) -> RawFd {
        self.timer.as_raw_fd()
    }

    pub fn state(&self) -> LeaseState {
        let is_armed = !matches!(self.phase, Phase::Released);
        let is_frozen = matches!(self.phase, Phase::Frozen);
        LeaseState { armed: is_armed, frozen: is_frozen, freezes: self.freezes }
    }

    pub fn has_killed(&self) -> bool {
        matches!(self.phase, Phase::Killed)
    }

    /// Enforces the deadline if it has passed.
    pub fn check(&mut self) {
        let _ = nix::unistd::read(&self.timer, &mut [0u8; 8]);
        if matches!(self.phase, Phase::Armed { deadline_ms, .. } if deadline_ms <= sys::boottime_ms()) {
            self.expire();
        }
    }

    fn expire(&mut self) {
        // Changing the phase stops the watchdog, so that it cannot freeze the containers after a later renewal.
        let should_freeze = matches!(self.phase, Phase::Armed { freeze: true, .. });
        self.phase = Phase::Frozen;

        if should_freeze && self.pod.freeze_children(true).is_ok() {
            self.freezes += 1;
        } else {
            self.kill();
        }
    }

    fn kill(&mut self) {
        self.phase = Phase::Killed;
        self.pod.kill_children();
    }

    /// See [`Request::Lease`](crate::wire::Request::Lease).
    pub fn renew(&mut self, mut new_deadline_ms: u64, new_freeze: bool) -> io::Result<()> {
        if let Phase::Armed { deadline_ms, freeze, watchdog } = &mut self.phase {
            new_deadline_ms = new_deadline_ms.max(*deadline_ms);
            if watchdog.renew(new_deadline_ms, new_freeze) {
                *deadline_ms = new_deadline_ms;
                *freeze = new_freeze;
            } else {
                self.expire();
            }
        }

        match self.phase {
            Phase::Armed { .. } => {}
            Phase::Killed => return Ok(()),
            Phase::Frozen if !new_freeze => {
                self.kill();
                return Ok(());
            }
            // The request was delayed for longer than its lease lasts.
            Phase::Frozen if new_deadline_ms <= sys::boottime_ms() => return Ok(()),
            Phase::Frozen | Phase::Released => {
                // Thaws first, so that a watchdog that finds the deadline passed takes effect last.
                self.release();
                let watchdog = Watchdog::start(&self.pod, new_deadline_ms, new_freeze).inspect_err(|_| self.kill())?;
                self.phase = Phase::Armed { deadline_ms: new_deadline_ms, freeze: new_freeze, watchdog };
            }
        }

        // A time of zero would disarm the timer.
        let expiry =
            libc::itimerspec { it_interval: sys::timespec(0), it_value: sys::timespec(new_deadline_ms.max(1)) };
        // SAFETY: the value outlives the call; the old one is not requested.
        let result =
            unsafe { libc::timerfd_settime(self.timer(), libc::TFD_TIMER_ABSTIME, &expiry, std::ptr::null_mut()) };
        sys::check(result as libc::c_long).map(drop)
    }

    /// See [`Request::ExtendLease`](crate::wire::Request::ExtendLease).
    pub fn extend(&mut self, new_deadline_ms: u64) -> io::Result<()> {
        match self.phase {
            Phase::Armed { freeze, .. } => self.renew(new_deadline_ms, freeze),
            Phase::Frozen => self.renew(new_deadline_ms, true),
            Phase::Released | Phase::Killed => Ok(()),
        }
    }

    /// Lets the containers run without a lease, unless they were killed.
    pub fn release(&mut self) {
        if matches!(self.phase, Phase::Killed | Phase::Released) {
            return;
        }

        self.phase = Phase::Released;
        let _ = self.pod.freeze_children(false);
    }
}
