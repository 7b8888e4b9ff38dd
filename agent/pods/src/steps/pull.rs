//! Waiting for a container's image: its pod is told how far that is, and an image that finds no room takes that of images which nobody uses.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use skiff_runtime::image::Progress;
use tokio::sync::watch;

use crate::context::Context;
use crate::pressure::unused;
use crate::traits::{EnsuredImage, ImageError, PullPolicy};

/// Until progress is told first. Each pause is twice the last, for a pod has only so many events.
const TOLD_AFTER: Duration = Duration::from_secs(5);
/// Packed layers and their files together take about so many times the room of the first.
const GROWTH: u64 = 4;

/// An image that a container waits for.
pub struct Pull<'a> {
    pub ctx: &'a Arc<Context>,
    pub pod: &'a Pod,
    pub container: &'a str,
    pub image: &'a str,
    pub policy: PullPolicy,
    pub configs: Vec<Vec<u8>>,
}

impl Pull<'_> {
    /// The image, and how it came.
    pub async fn run(&self) -> Result<(EnsuredImage, Progress), ImageError> {
        let progress = watch::Sender::new(Progress::default());
        let (mut pulled, mut pause) = (std::pin::pin!(self.with_room(&progress)), TOLD_AFTER);
        loop {
            let outcome = tokio::time::timeout(pause, &mut pulled).await;
            let now = *progress.borrow();
            if let Ok(outcome) = outcome {
                return Ok((outcome?, now));
            }
            if let Some(how_far) = how_far(now) {
                let message = format!("Pulling image {:?}: {how_far}", self.image);
                self.ctx.event(self.pod, Some(self.container), false, "Pulling", message).await;
                pause *= 2;
            }
        }
    }

    async fn with_room(&self, progress: &watch::Sender<Progress>) -> Result<EnsuredImage, ImageError> {
        let ensure =
            || self.ctx.deps.images.ensure(self.image.to_owned(), self.policy, self.configs.clone(), progress.clone());
        let mut outcome = ensure().await;
        if !matches!(outcome, Err(ImageError::NoRoom { .. })) {
            return outcome;
        }
        let (images, needed) = (self.ctx.deps.runtime.images(), progress.borrow().bytes_total);
        let held = images.list().iter().map(|image| image.size_bytes).fold(0, u64::saturating_add);
        for bytes in rooms(needed, held, |bytes| images.has_room(bytes)) {
            if matches!(outcome, Err(ImageError::NoRoom { .. })) && self.make_room(bytes).await {
                outcome = ensure().await;
            }
        }
        outcome
    }

    /// Whether an image went.
    async fn make_room(&self, bytes: u64) -> bool {
        let ctx = self.ctx.clone();
        let work = move || {
            let images = ctx.deps.runtime.images();
            let before = images.list().len();
            unused::remove_images(images, &|| ctx.now(), &|| images.has_room(bytes));
            images.list().len() < before
        };
        tokio::task::spawn_blocking(work).await.unwrap_or(false)
    }
}

/// The free bytes to make before each further attempt: what is likely enough, then all that can be. What would not fit if every image went costs none of them.
fn rooms(needed_bytes: u64, held_bytes: u64, has_room: impl Fn(u64) -> bool) -> Vec<u64> {
    let is_hopeless = needed_bytes.checked_sub(held_bytes.saturating_mul(GROWTH)).is_some_and(|rest| !has_room(rest));
    if is_hopeless { Vec::new() } else { vec![needed_bytes.saturating_mul(GROWTH), u64::MAX] }
}

/// Nothing before it is known what is to come.
fn how_far(Progress { bytes, bytes_total, .. }: Progress) -> Option<String> {
    let percent = bytes.saturating_mul(100).checked_div(bytes_total)?.min(100);
    Some(format!("{percent}% of {:.1} MB", bytes_total as f64 / 1e6))
}

/// What follows the kubelet's words about an image that has come.
pub fn of_peers(progress: Progress) -> String {
    match progress.layers_of_peers {
        0 => String::new(),
        some => format!(" {some} of {} layers came from other nodes.", progress.layers_total),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_made_where_that_can_help() {
        let check = |needed, held, free, expect: &[u64]| assert_eq!(rooms(needed, held, |bytes| bytes <= free), expect);
        check(10, 100, 0, &[40, u64::MAX]);
        check(100, 10, 60, &[400, u64::MAX]);
        check(100, 10, 59, &[]);
        check(u64::MAX, 10, 60, &[]);
    }

    #[test]
    fn progress_in_words() {
        let check = |bytes, bytes_total, expect: Option<&str>| {
            assert_eq!(how_far(Progress { bytes, bytes_total, ..Progress::default() }).as_deref(), expect);
        };
        check(0, 0, None);
        check(500_000, 2_000_000, Some("25% of 2.0 MB"));
        check(u64::MAX, 100_000, Some("100% of 0.1 MB"));
    }
}
