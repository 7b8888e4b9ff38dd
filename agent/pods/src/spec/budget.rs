//! Byte limits on the environment variables, command lines and volume files that the agent generates from a pod spec.
//!
//! References multiply: a small spec can name one large value many times. Each budget is charged before the bytes are
//! copied.

use super::expand;
use k8s_openapi::api::core::v1::Pod;
use std::cell::Cell;

/// Limit for a container's environment, and separately its command line. By default Linux allows 2 MiB for both
/// together.
const CONTAINER_BYTES_MAX: usize = 4 << 20;
/// The same for all containers of a pod together.
const POD_BYTES_MAX: usize = 64 << 20;
/// The files of a pod's configMap, secret, downwardAPI and projected volumes.
pub const FILES_BYTES_MAX: usize = 64 << 20;

/// The remaining bytes that may be generated.
#[derive(Debug, Clone)]
pub struct Budget {
    subject: &'static str,
    limit: usize,
    remaining: Cell<usize>,
}

impl Budget {
    /// `subject` is named in the error.
    pub fn new(subject: &'static str, limit: usize) -> Budget {
        Budget { subject, limit, remaining: Cell::new(limit) }
    }

    /// One container's share of its pod's budget.
    pub fn of_container(subject: &'static str, pod: &Pod) -> Budget {
        let count = pod.spec.as_ref().map_or(0, |spec| {
            spec.containers.len()
                + spec.init_containers.iter().flatten().count()
                + spec.ephemeral_containers.iter().flatten().count()
        });
        Budget::new(subject, CONTAINER_BYTES_MAX.min(POD_BYTES_MAX / count.max(1)))
    }

    pub fn charge(&self, bytes: usize) -> Result<(), String> {
        let remaining = self.remaining.get().checked_sub(bytes);
        let exceeded =
            || format!("{} would exceed the limit of {} bytes; refer to less data", self.subject, self.limit);
        self.remaining.set(remaining.ok_or_else(exceeded)?);
        Ok(())
    }

    /// Expands `$(NAME)` in `text`, and charges each value that is inserted.
    pub fn expand<'a>(&self, text: &str, lookup: impl Fn(&str) -> Option<&'a str>) -> Result<String, String> {
        // The tail has no closing parenthesis, and searching it for each `$(` would take quadratic time.
        let (head, tail) = text.split_at(text.rfind(')').map_or(0, |index| index + 1));
        let error = Cell::new(None);
        let expanded = expand::expand(head, |name| {
            let value = lookup(name)?;
            self.charge(value.len()).map(|()| value.to_owned()).map_err(|reason| error.set(Some(reason))).ok()
        });
        error.take().map_or_else(|| Ok(expanded + &tail.replace("$$", "$")), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expansion_within_the_budget_is_unchanged() {
        let lookup = |name: &str| (name == "A").then_some("value");

        for text in ["", "$(A)", "$(A)$$(A", "$$$(A)$$$", "$(B)$($(", "$$)$$", "é$(A)é$"] {
            let expected = expand::expand(text, |name| lookup(name).map(str::to_owned));
            assert_eq!(Budget::new("it", 5).expand(text, lookup), Ok(expected), "{text}");
        }

        assert!(Budget::new("it", 9).expand("$(A)$(A)", lookup).unwrap_err().contains("limit of 9 bytes"));
    }
}
