//! Prints what a backup or a schedule does not cover. It goes to standard error, because scripts read the output.

use skiff_backup::{Backup, Schedule};
use std::path::Path;

pub fn print(gaps: impl IntoIterator<Item = String>) {
    for gap in gaps {
        eprintln!("not covered: {gap}");
    }
}

/// For `skiff install`.
pub fn print_schedule(schedule: &Schedule, server: &str) {
    let gaps = skiff_backup::scope_gaps(schedule.scope(skiff_backup::is_on_file_server(&schedule.dir)), server);
    for gap in &gaps {
        eprintln!("not covered by this server's backups: {gap}");
    }
}

/// The machine that keeps a file, or `None` for a bucket or a file server.
pub fn machine_of(file: &Path, keeper: &str) -> anyhow::Result<Option<String>> {
    if file.starts_with("s3://") || skiff_backup::is_on_file_server(&std::path::absolute(file)?) {
        return Ok(None);
    }
    Ok(Some(keeper.into()))
}

/// Also notes a file that would be lost together with the cluster or with a volume in it.
pub fn print_file(Backup { manifest, summary }: &Backup, file: &Path, keeper: &str) -> anyhow::Result<()> {
    print(summary.gaps(manifest.contents));

    let has_original = |machine: &String| {
        manifest.servers == [machine.clone()]
            || summary.data().any(|volume| volume.is_included() && volume.node == *machine)
    };
    print(machine_of(file, keeper)?.filter(has_original).map(|machine| skiff_backup::same_machine_gap(&machine)));
    Ok(())
}
