//! One run of a plugin (CNI specification 1.0, section 2), which may hang, or say anything.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// What an event has room for.
const COMPLAINT_CHARS_MAX: usize = 600;

/// A plugin that is given up ends with those that it has called.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(pid) = self.0.id() {
            let _ = killpg(Pid::from_raw(pid as i32), Signal::SIGKILL);
        }
    }
}

/// What it answers; null where that is no JSON.
pub async fn call(program: &Path, variables: &[(&str, &str)], input: &Value, within: Duration) -> Result<Value> {
    let mut command = Command::new(program);
    command.envs(variables.iter().copied()).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut running = Running(command.spawn().context("start it (see --cni-dir)")?);
    let child = &mut running.0;
    let stdin = child.stdin.take();
    let tell = async move { stdin?.write_all(input.to_string().as_bytes()).await.ok() };
    let run = async {
        let (_, out, err) = tokio::join!(tell, read(child.stdout.take()), read(child.stderr.take()));
        (child.wait().await, out, err)
    };
    let ended = tokio::time::timeout(within, run).await.ok();
    let (status, out, err) = ended.with_context(|| format!("it did not end within {within:?}, and was killed"))?;
    let (status, answer) = (status?, serde_json::from_str::<Value>(&out).unwrap_or_default());
    if status.success() {
        return Ok(answer);
    }
    let complaint = match answer["msg"].as_str() {
        Some(message) => format!("{message} {}", answer["details"].as_str().unwrap_or_default()),
        None => format!("{status}: {err} {out}"),
    };
    bail!("{}", complaint.trim().chars().take(COMPLAINT_CHARS_MAX).collect::<String>())
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let _ = pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_plugin_that_fails_hangs_or_never_stops_talking_is_an_error() {
        // A shell takes the text of JSON for a word, and runs what is inside.
        let check = async |program: &str, input: &str, within_ms, expect: &str| {
            let said = call(program.as_ref(), &[], &input.into(), Duration::from_millis(within_ms)).await;
            assert!(format!("{said:?}").contains(expect), "{said:?}");
        };
        check("cat", "well", 60_000, r#"Ok(String("well"))"#).await;
        check("sh", "$(sleep 100)", 50, "was killed").await;
        check("sh", "nonsense", 60_000, "127").await;
        check("yes", "", 60_000, "Err(").await;
        check("/nowhere", "", 60_000, "--cni-dir").await;
    }
}
