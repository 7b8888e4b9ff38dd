//! A root shell on a host, over one connection of the system's `ssh`.
//!
//! The login shell only starts `sh`, so it may be of any kind. `sh` reads commands from the connection, and ends each
//! response with a random marker, which separates it from banners. Data follows a command only after the marker has
//! shown that the shell no longer reads. The shell exits with the connection, and deletes its folder.

use super::password::Passwords;
use anyhow::{Context as _, anyhow, bail, ensure};
use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;

const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const CHUNK_BYTES: usize = 1 << 20;
/// These undo settings that are meant for interactive logins. None concerns authentication or host keys.
const SSH_OPTIONS: [&str; 3] = ["-T", "-oRemoteCommand=none", "-oClearAllForwardings=yes"];

/// Sets `$dir` to a private folder in which programs can run. `test -x` fails on a `noexec` mount.
const PREPARE: &str = r#"cd /; umask 022; PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin; unset SKIFF_TOKEN; dir=
trap 'rm -rf "$dir"' EXIT; trap exit HUP INT PIPE TERM
for parent in /var/tmp /usr/local/bin /usr/local; do
    dir=$(mktemp -d "$parent/.skiff-XXXXXXXX") && : >"$dir/out" && chmod 700 "$dir/out" && [ -x "$dir/out" ] && break
    rm -rf "$dir"; dir=
done
[ -n "$dir" ] || { echo 'programs cannot be copied to /var/tmp or /usr/local; make one writable, without noexec'; exit; }
export XDG_CACHE_HOME="$dir""#;

/// A host as `ssh` takes it.
#[derive(Clone, Debug, PartialEq)]
pub struct Destination {
    /// As the user typed it.
    pub label: String,
    argument: String,
}

impl Destination {
    /// Parses `[USER@]HOST[:PORT]` or an `ssh://` URL.
    pub fn parse(text: &str) -> anyhow::Result<Destination> {
        let (user, address) = text.trim_start_matches("ssh://").rsplit_once('@').unwrap_or(("", text));
        ensure!(!address.is_empty(), "a host is empty; write [USER@]HOST[:PORT]");
        ensure!(!text.starts_with('-') && !address.starts_with('-'), "the host {text:?} starts with -");

        // Before OpenSSH 9.6, the shell of a ProxyCommand would interpret these (CVE-2023-51385).
        let is_unsafe = |character: char| {
            character.is_whitespace() || character.is_control() || "'\"`$;&<>|(){}".contains(character)
        };
        let is_plain = !text.contains(is_unsafe) && !address.contains('\\') && !user.ends_with('\\');
        ensure!(is_plain, "{text:?} is not a host; write [USER@]HOST[:PORT], or an alias of your SSH configuration");

        let needs_url = !text.starts_with("ssh://") && (address.starts_with('[') || address.matches(':').count() == 1);
        let argument = if needs_url { format!("ssh://{text}") } else { text.to_owned() };
        Ok(Destination { label: text.to_owned(), argument })
    }

    /// Evaluates the user's SSH configuration, without connecting.
    pub async fn resolve(&self) -> anyhow::Result<Route> {
        let mut command = Command::new("ssh");
        let output = command.args(["-G", "-T", "--", &self.argument]).stdin(Stdio::null()).output().await;
        let output = output.context("cannot run ssh; install OpenSSH's client")?;
        ensure!(output.status.success(), "ssh: {}", String::from_utf8_lossy(&output.stderr).trim());

        let text = String::from_utf8_lossy(&output.stdout);
        let setting = |key: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '));
            value.filter(|value| !["none", "0"].contains(value))
        };

        // With a proxy, the timeout would also cover the prompts of the jump host.
        let has_proxy = setting("proxyjump").or(setting("proxycommand")).is_some();
        let mut defaults = Vec::new();
        defaults.extend((!has_proxy && setting("connecttimeout").is_none()).then_some("-oConnectTimeout=15"));
        defaults.extend(setting("serveraliveinterval").is_none().then_some("-oServerAliveInterval=15"));
        Ok(Route { hostname: setting("hostname").unwrap_or_default().to_owned(), has_proxy, defaults })
    }
}

/// What the user's configuration makes of a destination.
pub struct Route {
    /// The DNS name or address behind an alias.
    pub hostname: String,
    pub has_proxy: bool,
    /// Timeouts that the configuration does not set.
    defaults: Vec<&'static str>,
}

/// Quotes text as one word for `sh`.
pub fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

pub struct Session {
    /// The address at which the host has accepted the connection.
    pub accepted_at: Option<IpAddr>,
    shell: Mutex<Shell>,
}

impl Session {
    /// Connects, and becomes root. `ssh` writes its own prompts and errors to the terminal.
    pub async fn open(destination: &Destination, route: &Route, passwords: &mut Passwords) -> anyhow::Result<Session> {
        let mut command = Command::new("ssh");
        command.args(SSH_OPTIONS).args(&route.defaults).args(["--", &destination.argument, "sh"]);
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
        let mut child = spawned.context("cannot run ssh")?;

        let output = BufReader::new(child.stdout.take().context("ssh has no output")?);
        let marker = format!("skiff-{}", skiff_identity::random_text(16));
        let mut shell = Shell { input: child.stdin.take(), child, output, marker: marker.clone() };

        let login = format!("exec 2>&1; echo {marker} $(id -u) $SSH_CONNECTION\n");
        let login = shell.request(login.as_bytes(), |_| {}).await;
        let login = login.with_context(|| format!("cannot log in; `ssh {}` must work", destination.argument))?;
        let accepted_at = login.split(' ').nth(3).and_then(|address| address.parse().ok());

        if login.split(' ').next() != Some("0") {
            let sudo = shell.sudo(&destination.label, passwords).await;
            sudo.context("cannot become root; log in as root, or as a user who may use sudo")?;
        }

        shell.request(format!("{{ {PREPARE}\necho {marker}; }}\n").as_bytes(), |_| {}).await?;
        Ok(Session { accepted_at, shell: Mutex::new(shell) })
    }

    /// Runs a script, in which `$dir` is the session's folder, and returns its output.
    pub async fn run(&self, script: &str) -> anyhow::Result<String> {
        self.follow(script, |_| {}).await
    }

    /// Like [`Session::run`], and reports the lines of standard error that precede an error of `skiff`.
    pub async fn follow(&self, script: &str, report: impl Fn(&str)) -> anyhow::Result<String> {
        let mut shell = self.shell.lock().await;
        let marker = shell.marker.clone();
        // With the braces, the shell runs nothing of a command that is cut off.
        let command = format!(
            "{{ ({script}\n) </dev/null >\"$dir/out\"; echo {marker} $?; cat \"$dir/out\"; echo {marker}; }}\n"
        );

        let mut messages = Vec::new();
        let mut error = Vec::new();
        let sort = |line: &str| match line.strip_prefix("skiff: ") {
            Some(start) if error.is_empty() => error.push(start.to_owned()),
            _ if !error.is_empty() => error.push(line.to_owned()),
            _ => {
                report(line);
                messages.push(line.to_owned());
            }
        };
        let status = shell.request(command.as_bytes(), sort).await?;

        let mut output = String::new();
        shell.request(b"", |line| output.extend([line, "\n"])).await?;
        if status == "0" {
            return Ok(output);
        }

        let lines = if error.is_empty() { messages } else { error };
        ensure!(lines.is_empty(), "{}", lines.join("\n"));
        bail!("a command exited with {status}")
    }

    /// Writes a file in the session's folder that only root can read. `report` gets the number of bytes sent.
    pub async fn upload(&self, name: &str, content: &[u8], report: impl Fn(usize)) -> anyhow::Result<()> {
        let mut shell = self.shell.lock().await;
        let marker = shell.marker.clone();
        // After a failure, the shell must not read the rest of the content as commands.
        let receive = format!("(umask 077; head -c {} >\"$dir\"/{}) || exit", content.len(), quote(name));
        shell.request(format!("{{ echo {marker}; {receive}; echo {marker}; }}\n").as_bytes(), |_| {}).await?;

        let mut sent_bytes = 0;
        for chunk in content.chunks(CHUNK_BYTES) {
            if !shell.send(chunk).await {
                break;
            }
            sent_bytes += chunk.len();
            report(sent_bytes);
        }
        shell.request(b"", |_| {}).await.map(drop).with_context(|| format!("copying {name}"))
    }

    /// Waits until the shell has deleted its folder. After the timeout, dropping the session kills `ssh`.
    pub async fn close(&self) {
        let mut shell = self.shell.lock().await;
        shell.input = None;
        if tokio::time::timeout(EXIT_TIMEOUT, shell.child.wait()).await.is_err() {
            tracing::debug!("ssh did not exit with its input");
        }
    }
}

struct Shell {
    child: Child,
    /// `None` once it is closed.
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
    marker: String,
}

impl Shell {
    /// Returns false if the connection has ended. The output then has the reason.
    async fn send(&mut self, bytes: &[u8]) -> bool {
        let Some(input) = &mut self.input else { return false };
        if input.write_all(bytes).await.is_err() {
            self.input = None;
        }
        self.input.is_some()
    }

    /// Sends bytes, passes on the lines before the next marker, and returns the text behind it.
    async fn request(&mut self, bytes: &[u8], mut on_line: impl FnMut(&str)) -> anyhow::Result<String> {
        self.send(bytes).await;

        let mut last_line = None;
        loop {
            let mut line = Vec::new();
            if self.output.read_until(b'\n', &mut line).await.context("reading from ssh")? == 0 {
                return Err(self.describe_end(last_line).await);
            }

            let line = String::from_utf8_lossy(&line);
            if let Some((before, after)) = line.split_once(&self.marker) {
                before.lines().for_each(&mut on_line);
                return Ok(after.trim().to_owned());
            }
            on_line(line.trim_end_matches('\n'));
            last_line = Some(line.trim().to_owned()).filter(|line| !line.is_empty()).or(last_line);
        }
    }

    /// `ssh` exits with 255 after its own errors, which it has printed.
    async fn describe_end(&mut self, last_line: Option<String>) -> anyhow::Error {
        self.input = None;
        let status = tokio::time::timeout(EXIT_TIMEOUT, self.child.wait()).await;
        let code = status.ok().and_then(|status| status.ok()?.code());

        match (code, last_line) {
            (Some(255) | None, _) => anyhow!("the SSH connection failed"),
            (Some(_), Some(line)) => anyhow!(line),
            (Some(code), None) => anyhow!("the host's shell exited with {code}"),
        }
    }

    /// Replaces the shell with root's. sudo prints the marker as its prompt, so a password is sent only on request.
    async fn sudo(&mut self, host: &str, passwords: &mut Passwords) -> anyhow::Result<()> {
        let marker = &self.marker;
        let command = format!("exec sudo -S -p '{marker} password\n' sh -c 'echo {marker}; exec sh'\n");
        let mut response = self.request(command.as_bytes(), |_| {}).await?;

        let mut is_retry = false;
        while response == "password" {
            response = self.request(&passwords.ask(host, is_retry)?, |_| {}).await?;
            is_retry = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_become_one_argument_of_ssh() {
        for (text, expected) in [
            ("web1", Some("web1")),
            ("ann@192.0.2.1", Some("ann@192.0.2.1")),
            (r"CORP\ann@web1", Some(r"CORP\ann@web1")),
            ("ann@web1:2222", Some("ssh://ann@web1:2222")),
            ("ssh://web1:2222", Some("ssh://web1:2222")),
            ("root@2001:db8::1", Some("root@2001:db8::1")),
            ("[2001:db8::1]:2222", Some("ssh://[2001:db8::1]:2222")),
            ("", None),
            ("ann@", None),
            ("-v", None),
            ("ann@-v", None),
            ("a b", None),
            ("$(id)", None),
            ("it's@web1", None),
        ] {
            let argument = Destination::parse(text).ok().map(|destination| destination.argument);
            assert_eq!(argument.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn quoted_text_stays_text() {
        for text in ["", "a b", "it's", "$(id) `id` \"$HOME\" \\", "a\nb", "*"] {
            let script = format!("printf %s {}", quote(text));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(output.stdout, text.as_bytes());
        }
    }
}
