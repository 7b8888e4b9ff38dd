//! Formats the lines of a merged log, and holds them back for `--tail`.

use jiff::Timestamp;
use skiff_console::print::print_bytes;
use skiff_logs::{Line, Source, Tail};
use std::collections::HashMap;

/// What `--tail` counts.
#[derive(Clone, Copy, PartialEq)]
pub enum TailScope {
    /// The lines of the whole output.
    Output,
    /// The lines of each present container, as in Docker. Replaced pods fill up what their successors lack.
    Container,
}

pub struct Format<'a> {
    /// The start of each line of a pod's container.
    pub prefix: &'a dyn Fn(&Source, &str) -> String,
    pub is_shown: &'a dyn Fn(&Source) -> bool,
    pub timestamps: bool,
    pub until: Option<Timestamp>,
    pub tail_scope: TailScope,
    /// A follower does not wait for the first pod.
    pub requires_pods: bool,
}

pub struct Printer<'a> {
    format: &'a Format<'a>,
    /// By UID.
    pods: HashMap<String, Source>,
    tail: Option<Tail>,
}

impl<'a> Printer<'a> {
    pub fn new(format: &'a Format<'a>, tail_lines: Option<usize>) -> Printer<'a> {
        Printer { format, pods: HashMap::new(), tail: tail_lines.map(Tail::new) }
    }

    /// Returns whether the pod is shown.
    pub fn add_pod(&mut self, pod: Source) -> bool {
        let is_shown = (self.format.is_shown)(&pod);
        if is_shown {
            self.pods.insert(pod.uid.clone(), pod);
        }
        is_shown
    }

    pub fn line(&mut self, line: Line) -> anyhow::Result<()> {
        let Some(pod) = self.pods.get(&line.uid) else { return Ok(()) };
        if self.format.until.is_some_and(|until| line.time > until) {
            return Ok(());
        }

        if let Some(tail) = &mut self.tail {
            let groups = match self.format.tail_scope {
                TailScope::Output => vec![String::new()],
                TailScope::Container if pod.is_gone => vec![line.container.clone()],
                TailScope::Container => vec![line.container.clone(), format!("{} {}", line.uid, line.container)],
            };
            tail.push(line, groups);
            return Ok(());
        }

        let mut start = (self.format.prefix)(pod, &line.container);
        if self.format.timestamps {
            start += &format!("{:.9} ", line.time);
        }
        print_bytes(&[start.as_bytes(), &line.text[..], b"\n"].concat())
    }

    /// Prints the lines that were held back. Later ones are printed at once.
    pub fn release_tail(&mut self) -> anyhow::Result<()> {
        self.tail.take().into_iter().flat_map(Tail::into_lines).try_for_each(|line| self.line(line))
    }
}
