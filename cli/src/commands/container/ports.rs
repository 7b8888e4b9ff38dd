//! Published ports of standalone containers: a TCP proxy process per container, which exits with it.
//!
//! Kernel node ports do not serve loopback (decision 15), but local users connect to `localhost`, where a proxy can
//! listen.

use anyhow::{Context as _, bail, ensure};
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::process::{Command, Stdio};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::{TcpListener, TcpStream};

const LISTENING: &str = "listening";

/// A Docker-style port mapping, `[ADDRESS:]PORT:PORT`. TCP only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublishedPort {
    pub at: SocketAddr,
    pub port: u16,
}

impl std::fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}->{}/tcp", self.at, self.port)
    }
}

impl std::str::FromStr for PublishedPort {
    type Err = anyhow::Error;

    /// Accepts both the input form and the display form.
    fn from_str(text: &str) -> anyhow::Result<PublishedPort> {
        let (parses_published_ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        ensure!(protocol == "tcp", "-p {text}: only TCP ports can be published; with --network host, -p is not needed");
        let parses_published_ports = parses_published_ports.replace("->", ":");
        let (at, port) =
            parses_published_ports.rsplit_once(':').with_context(|| format!("-p {text}: write HOST-PORT:PORT"))?;
        let (address, host_port) = at.rsplit_once(':').unwrap_or(("0.0.0.0", at));
        let number = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
        match (address.trim_matches(['[', ']']).parse::<IpAddr>(), number(host_port), number(port)) {
            (Ok(address), Some(host_port), Some(port)) => Ok(PublishedPort { at: (address, host_port).into(), port }),
            _ => bail!("-p {text}: write HOST-PORT:PORT, or ADDRESS:HOST-PORT:PORT"),
        }
    }
}

/// Rejects ports that are in use, before anything is started.
pub fn check(parses_published_ports: &[PublishedPort]) -> anyhow::Result<()> {
    for published in parses_published_ports {
        std::net::TcpListener::bind(published.at)
            .with_context(|| format!("-p: the port {} is unavailable", published.at))?;
    }
    Ok(())
}

/// Starts the proxy for the container at `to` with main process `pid`. Returns once it listens.
#[allow(clippy::zombie_processes, reason = "the proxy outlives this process")]
pub fn open(parses_published_ports: &[PublishedPort], to: IpAddr, pid: i32) -> anyhow::Result<()> {
    let own = std::env::current_exe().context("finding this binary")?;
    let mut command = Command::new(own);
    command
        .args(["container", "ports", &to.to_string(), &pid.to_string()])
        .args(parses_published_ports.iter().map(PublishedPort::to_string));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).current_dir("/");
    // A separate process group shields it from terminal hangup and Ctrl-C.
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    let mut child = command.spawn().context("starting the port proxy")?;
    let mut output = String::new();
    if let Some(mut out) = child.stdout.take() {
        out.read_to_string(&mut output)?;
    }
    match output.trim() {
        LISTENING => Ok(()),
        "" => bail!("the port proxy exited immediately"),
        error => bail!("{error}"),
    }
}

/// Reports readiness or an error to the parent, then closes stdout.
fn report_status(text: &str) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{text}")?;
    out.flush()?;
    let null = std::fs::OpenOptions::new().write(true).open("/dev/null")?;
    nix::unistd::dup2_stdout(&null).context("detaching from the caller")
}

/// Opens a pidfd that becomes readable when the process exits.
fn open_pidfd(pid: i32) -> std::io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: pidfd_open takes no pointers.
    let result = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    let number = i32::try_from(result).ok().filter(|number| *number >= 0).ok_or_else(std::io::Error::last_os_error)?;
    // SAFETY: the kernel has just created this descriptor, so nothing else owns it.
    let descriptor = unsafe { OwnedFd::from_raw_fd(number) };
    // SAFETY: the registration owns the descriptor, so it is open as long as it is registered.
    unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }.map_err(std::io::Error::from)
}

/// Forwards ports to a container until its main process exits.
pub async fn serve(parses_published_ports: &[PublishedPort], to: IpAddr, pid: i32) -> anyhow::Result<()> {
    let Ok(container) = open_pidfd(pid) else {
        // The container has already exited.
        return report_status(LISTENING);
    };
    for published in parses_published_ports {
        match TcpListener::bind(published.at).await {
            Ok(listener) => drop(tokio::spawn(forward(listener, SocketAddr::from((to, published.port))))),
            Err(error) => return report_status(&format!("the port {} is unavailable: {error}", published.at)),
        }
    }
    report_status(LISTENING)?;
    container.readable().await.map(drop).context("waiting for the container to exit")
}

async fn forward(listener: TcpListener, to: SocketAddr) {
    loop {
        let Ok((mut client, _)) = listener.accept().await else {
            // Most likely out of descriptors; closing connections will free some.
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            continue;
        };
        tokio::spawn(async move {
            let Ok(mut container) = TcpStream::connect(to).await else { return };
            let _ = (client.set_nodelay(true), container.set_nodelay(true));
            let _ = tokio::io::copy_bidirectional(&mut client, &mut container).await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_published_ports() {
        let check = |text: &str, expect: Option<&str>| {
            let got = text.parse::<PublishedPort>().ok();
            assert_eq!(got.map(|published| published.to_string()).as_deref(), expect, "{text}");
            if let Some(published) = got {
                assert_eq!(published.to_string().parse::<PublishedPort>().ok(), Some(published));
            }
        };
        check("8080:80", Some("0.0.0.0:8080->80/tcp"));
        check("127.0.0.1:8080:80/tcp", Some("127.0.0.1:8080->80/tcp"));
        check("[::1]:8080:80", Some("[::1]:8080->80/tcp"));
        for bad in ["80", "", "0:80", "80:0", "x:80", "99999:80", "80:80/udp", "a:80:80"] {
            check(bad, None);
        }
    }
}
