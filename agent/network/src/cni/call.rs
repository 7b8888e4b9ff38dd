//! Executes a CNI plugin (CNI specification 1.0, section 2), with a timeout and an output limit.

use anyhow::{Context as _, Result, bail};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use skiff_json::Value;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Error messages are truncated to fit in an event.
const ERROR_CHARS_MAX: usize = 600;

/// Kills the plugin's process group on drop.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        if let Some(pid) = self.0.id() {
            let _ = killpg(Pid::from_raw(pid as i32), Signal::SIGKILL);
        }
    }
}

/// Returns the plugin's output, or null if it is not JSON.
pub async fn call(program: &Path, variables: &[(&str, &str)], input: &Value, timeout: Duration) -> Result<Value> {
    let mut command = Command::new(program);
    command.envs(variables.iter().copied()).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut guard = ChildGuard(command.spawn().context("start it (see --cni-dir)")?);
    let child = &mut guard.0;

    let stdin = child.stdin.take();
    let write_input = async move { stdin?.write_all(input.to_string().as_bytes()).await.ok() };
    let run = async {
        let (_, stdout, stderr) = tokio::join!(write_input, read(child.stdout.take()), read(child.stderr.take()));
        (child.wait().await, stdout, stderr)
    };

    let outcome = tokio::time::timeout(timeout, run).await.ok();
    let (status, stdout, stderr) =
        outcome.with_context(|| format!("it did not exit within {timeout:?} and was killed"))?;
    let status = status?;
    let output = skiff_json::from_str::<Value>(&stdout).unwrap_or_default();
    if status.success() {
        return Ok(output);
    }

    let error_text = match output["msg"].as_str() {
        Some(message) => format!("{message} {}", output["details"].as_str().unwrap_or_default()),
        None => format!("{status}: {stderr} {stdout}"),
    };
    bail!("{}", error_text.trim().chars().take(ERROR_CHARS_MAX).collect::<String>())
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
    async fn failing_hanging_or_flooding_plugin_is_an_error() {
        // The shell treats the JSON string as a word and runs the command inside it.
        let check = async |program: &str, input: &str, within_ms, expected: &str| {
            let result = call(program.as_ref(), &[], &input.into(), Duration::from_millis(within_ms)).await;
            assert!(format!("{result:?}").contains(expected), "{result:?}");
        };

        check("cat", "well", 60_000, r#"Ok("well")"#).await;
        check("sh", "$(sleep 100)", 50, "was killed").await;
        check("sh", "nonsense", 60_000, "127").await;
        check("yes", "", 60_000, "Err(").await;
        check("/nowhere", "", 60_000, "--cni-dir").await;
    }
}
