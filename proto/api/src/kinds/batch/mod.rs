//! `batch`: Jobs and CronJobs.

mod cron_job;
mod job;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![cron_job::kind(), job::kind()]
}
