//! Runs a host firewall's command-line tool, such as `firewall-cmd` or `iptables-legacy`.

use anyhow::{Result, bail};
use std::io::ErrorKind;
use std::process::{Command, Stdio};

/// Returns its standard output. The `sbin` directories are searched even if `PATH` lacks them.
pub fn run(program: &str, arguments: &[&str]) -> Result<String> {
    for directory in ["", "/usr/sbin/", "/sbin/"] {
        match Command::new(format!("{directory}{program}")).args(arguments).stdin(Stdio::null()).output() {
            Ok(output) if output.status.success() => return Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Ok(output) => {
                let message = String::from_utf8_lossy(&output.stderr);
                bail!("{program}: {}, {}", message.lines().next().unwrap_or("no message"), output.status)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => bail!("{program}: {error}"),
        }
    }
    bail!("{program} is not installed")
}
