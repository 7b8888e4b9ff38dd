//! Shows the progress and the result of an image transfer.

use skiff_console::progress::{ProgressArgs, Step};
use skiff_oci::PullProgress;
use skiff_routes::images::ImageRecord;

/// Shows the progress of a pull until it is dropped.
pub struct PullStep {
    name: String,
    step: Step,
}

impl PullStep {
    pub fn start(progress: ProgressArgs, name: &str) -> PullStep {
        PullStep { name: name.into(), step: progress.step(format!("pulling {name}")) }
    }

    pub fn update(&self, progress: PullProgress) {
        self.step.bytes().set_position(progress.bytes);
        if let Some(share) = share(progress) {
            self.step.bytes().set_length(progress.bytes_total);
            self.step.set_message(format!("pulling {} ({share})", self.name));
        }
    }
}

/// Describes the completed part in steps of 10%, because each change is a line when there is no terminal.
fn share(PullProgress { layers, layers_total, bytes, bytes_total, .. }: PullProgress) -> Option<String> {
    let tenths = bytes.saturating_mul(10).checked_div(bytes_total)?;
    Some(format!("{}%, {layers} of {}", tenths * 10, skiff_types::plural::count(layers_total, "layer")))
}

/// Formats an image record as one line.
pub fn describe(record: &ImageRecord) -> String {
    format!("{} ({}, {} bytes)", record.reference, record.digest, record.size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_pull_progress() {
        let check = |layers, bytes, bytes_total, expected: Option<&str>| {
            let progress = PullProgress { layers, layers_total: 2, bytes, bytes_total, ..PullProgress::default() };
            assert_eq!(share(progress).as_deref(), expected);
        };

        check(0, 0, 0, None);
        check(0, 9, 200, Some("0%, 0 of 2 layers"));
        check(1, 119, 200, Some("50%, 1 of 2 layers"));
        check(2, 200, 200, Some("100%, 2 of 2 layers"));
    }
}
