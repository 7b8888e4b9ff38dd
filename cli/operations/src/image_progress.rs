//! Shows the progress and the result of an image transfer.

use skiff_console::progress::{ProgressArgs, Step};
use skiff_proto::fleet as pb;
use skiff_runtime::image::PullProgress;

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
pub fn share(PullProgress { layers, layers_total, bytes, bytes_total, .. }: PullProgress) -> Option<String> {
    let tenths = bytes.saturating_mul(10).checked_div(bytes_total)?;
    Some(format!("{}%, {layers} of {}", tenths * 10, skiff_types::plural::count(layers_total, "layer")))
}

/// Formats an image record as one line.
pub fn describe(record: &pb::ImageRecord) -> String {
    format!("{} ({}, {} bytes)", record.reference, record.digest, record.size)
}
