//! Build progress events and their receiver.

use skiff_context::messages::Event;

/// Maximum number of characters of an instruction to display.
const INSTRUCTION_CHARS_MAX: usize = 160;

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
    /// Lines of the step's output, without the last newline.
    Output(&'a [u8]),
    /// The step succeeded after this many milliseconds.
    Done { ms: u128 },
    /// A likely mistake.
    Warning(String),
}

impl BuildEvent<'_> {
    /// The event as a client shows it. A pull has a progress bar instead.
    pub fn into_event(self) -> Option<Event> {
        Some(match self {
            BuildEvent::Step { stage, number, of, text } => {
                let text = text.chars().take(INSTRUCTION_CHARS_MAX).collect();
                Event::Step { stage: stage.map(str::to_owned), number, of, text }
            }
            BuildEvent::Pulling { .. } | BuildEvent::PullProgress(_) | BuildEvent::PullEnded => return None,
            BuildEvent::Cached => Event::Cached,
            BuildEvent::Output(line) => Event::Output(String::from_utf8_lossy(line).into_owned()),
            BuildEvent::Done { ms } => Event::Done { ms: ms as u64 },
            BuildEvent::Warning(text) => Event::Warning(text),
        })
    }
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
