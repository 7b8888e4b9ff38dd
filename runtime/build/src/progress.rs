//! Build progress events and their receiver.

/// A progress event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BuildEvent<'a> {
    /// A step has started. `stage` is its name or number in a multi-stage build.
    Step { stage: Option<&'a str>, number: usize, of: usize, text: &'a str },
    /// An image is being pulled from its registry.
    Pulling { image: &'a str },
    /// The pull has advanced.
    PullProgress(skiff_runtime::image::PullProgress),
    /// The pull has ended, successfully or not.
    PullEnded,
    /// The current step was a cache hit.
    Cached,
    /// A line of the step's output, without its newline.
    Output(&'a [u8]),
    /// The step succeeded after this many milliseconds.
    Done { ms: u128 },
    /// A likely mistake.
    Warning(String),
}

/// A receiver of progress events.
pub trait Progress: Send + Sync {
    /// Called for each event, in order.
    fn report(&self, event: BuildEvent<'_>);
}

impl<F: Fn(BuildEvent<'_>) + Send + Sync> Progress for F {
    fn report(&self, event: BuildEvent<'_>) {
        self(event);
    }
}
