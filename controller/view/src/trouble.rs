//! Why a pod does not run, as its status reports it.

use crate::metadata::time;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

/// A container that has restarted this often is in a crash loop until it has outlasted its previous run.
const LOOP_RESTARTS: i32 = 2;
/// A container that ran for longer was not in a crash loop.
const LOOP_RUN_MAX: SignedDuration = SignedDuration::from_mins(5);
const STABLE_MARGIN: SignedDuration = SignedDuration::from_secs(5);
const WORK_MIN: SignedDuration = SignedDuration::from_secs(2);
const MESSAGE_CHARS_MAX: usize = 400;

#[derive(Clone, Debug, PartialEq)]
pub enum Trouble {
    Unschedulable {
        message: String,
    },
    /// The node cannot get the container's image, or cannot create the container.
    Blocked {
        container: String,
        message: String,
    },
    /// The node prepares the pod, and reports what it waits for.
    Preparing {
        message: String,
    },
    /// A container has worked for a while and exited with 0, as a periodic worker does. It will restart.
    Resting,
    Crashing {
        container: String,
        exit_code: i32,
        is_out_of_memory: bool,
        /// Why its program never ran, in which case it has no log.
        start_error: Option<String>,
        restarts: i32,
        /// If it runs again, the time from which it counts as stable.
        stable_at: Option<Timestamp>,
    },
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct StateJson {
    pub terminated: Option<Terminated>,
    waiting: Option<Waiting>,
    running: Option<Running>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Terminated {
    pub exit_code: i32,
    reason: String,
    message: String,
    #[serde(deserialize_with = "time")]
    started_at: Option<Timestamp>,
    #[serde(deserialize_with = "time")]
    pub finished_at: Option<Timestamp>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Waiting {
    reason: String,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Running {
    #[serde(deserialize_with = "time")]
    started_at: Option<Timestamp>,
}

impl Terminated {
    /// A program that detaches into the background also exits with 0, but at once.
    fn is_by_design(&self) -> bool {
        let ran_for = self.finished_at.zip(self.started_at).map(|(end, start)| end.duration_since(start));
        self.exit_code == 0 && ran_for >= Some(WORK_MIN)
    }

    /// When the kernel killed it for lack of memory.
    pub(crate) fn oom_killed_at(&self) -> Option<Timestamp> {
        self.finished_at.filter(|_| self.is_out_of_memory())
    }

    fn is_out_of_memory(&self) -> bool {
        self.reason == "OOMKilled"
    }

    /// The node found the container gone, as it does after a power cut.
    fn is_with_machine(&self) -> bool {
        self.reason == "ContainerStatusUnknown"
    }
}

fn shorten(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}

impl Trouble {
    pub(crate) fn unschedulable(message: Option<&str>) -> Trouble {
        Trouble::Unschedulable { message: shorten(message.unwrap_or_default()) }
    }

    pub(crate) fn of_container(name: &str, restarts: i32, state: &StateJson, last: &StateJson) -> Option<Trouble> {
        let crash = |exit: &Terminated, stable_at| Trouble::Crashing {
            container: name.into(),
            exit_code: exit.exit_code,
            is_out_of_memory: exit.is_out_of_memory(),
            start_error: (exit.reason == "StartError").then(|| shorten(&exit.message)),
            restarts,
            stable_at,
        };

        if let Some(exit) = &state.terminated {
            return (exit.exit_code != 0).then(|| crash(exit, None));
        }
        if let Some(running) = &state.running {
            let exit = last.terminated.as_ref().filter(|_| restarts >= LOOP_RESTARTS);
            let exit = exit.filter(|exit| !exit.is_by_design() && !exit.is_with_machine())?;
            let ran_for = exit.finished_at?.duration_since(exit.started_at?);
            let stable_at = running.started_at?.checked_add(ran_for + ran_for / 4 + STABLE_MARGIN).ok();
            return (ran_for <= LOOP_RUN_MAX).then(|| crash(exit, stable_at));
        }

        let Waiting { reason, message } = state.waiting.as_ref()?;
        match (reason.as_str(), &last.terminated) {
            ("CrashLoopBackOff", Some(exit)) if exit.is_by_design() => Some(Trouble::Resting),
            ("CrashLoopBackOff", Some(exit)) => Some(crash(exit, None)),
            ("" | "ContainerCreating" | "PodInitializing", _) => {
                (!message.is_empty()).then(|| Trouble::Preparing { message: shorten(message) })
            }
            _ => Some(Trouble::Blocked { container: name.into(), message: shorten(&format!("{reason}: {message}")) }),
        }
    }

    /// Whether it was a crash, and the container has run for long enough since.
    pub fn is_over(&self, now: Timestamp) -> bool {
        matches!(self, Trouble::Crashing { stable_at: Some(stable_at), .. } if *stable_at <= now)
    }

    /// Orders the troubles of a pod's containers: the one that lasts longest is the greatest.
    pub(crate) fn rank(&self) -> (bool, Timestamp) {
        let end = if let Trouble::Crashing { stable_at, .. } = self { *stable_at } else { None };
        (!matches!(self, Trouble::Preparing { .. } | Trouble::Resting), end.unwrap_or(Timestamp::MAX))
    }
}
