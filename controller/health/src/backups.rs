//! Problems of backups: failing, overdue, only on the machine that has the data, or lacking a volume or a folder.

use skiff_backup::ClusterStatus;
use skiff_health::Problem;

/// `status.now` is the current time.
pub fn problems(_status: &ClusterStatus) -> Vec<Problem> {
    Vec::new()
}
