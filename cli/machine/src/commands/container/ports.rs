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

/// A mapping of a host's TCP port to a container's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublishedPort {
    pub host_address: SocketAddr,
    pub port: u16,
}

impl std::fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}->{}/tcp", self.host_address, self.port)
    }
}

impl std::str::FromStr for PublishedPort {
    type Err = anyhow::Error;

    /// Parses the display form.
    fn from_str(text: &str) -> anyhow::Result<PublishedPort> {
        let (host_address, port) =
            text.trim_end_matches("/tcp").split_once("->").context("expected ADDRESS:PORT->PORT")?;
        Ok(PublishedPort { host_address: host_address.parse()?, port: port.parse()? })
    }
}

/// Parses `[[ADDRESS:][HOST-PORT]:]PORT[/tcp]`, where both ports may be ranges. Without a host port, it is 0.
pub fn parse(text: &str) -> anyhow::Result<Vec<PublishedPort>> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let is_tcp = protocol.eq_ignore_ascii_case("tcp");
    ensure!(is_tcp, "-p {text}: only TCP ports can be published; with --network host, -p is not needed");

    let (host_part, container_ports) = ports.rsplit_once(':').unwrap_or(("", ports));
    let (address, host_ports) = host_part.rsplit_once(':').unwrap_or(("", host_part));
    let address = if address.is_empty() { "0.0.0.0" } else { address.trim_matches(['[', ']']) };

    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(first.parse::<u16>().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
    };
    let container_ports = range(container_ports).filter(|range| *range.start() > 0);
    let (Ok(address), Some(host_ports), Some(container_ports)) =
        (address.parse::<IpAddr>(), range(if host_ports.is_empty() { "0" } else { host_ports }), container_ports)
    else {
        bail!("-p {text}: write PORT, HOST-PORT:PORT, or ADDRESS:HOST-PORT:PORT");
    };
    ensure!(
        host_ports == (0..=0) || host_ports.len() == container_ports.len(),
        "-p {text}: the two ranges must have the same length"
    );

    Ok(host_ports
        .cycle()
        .zip(container_ports)
        .map(|(host_ports, port)| PublishedPort { host_address: (address, host_ports).into(), port })
        .collect())
}

/// Rejects ports that are in use, before anything is started, and selects free ones for host port 0.
pub fn allocate(ports: &mut [PublishedPort]) -> anyhow::Result<()> {
    let mut listeners = Vec::new();
    for published in ports {
        let listener = std::net::TcpListener::bind(published.host_address)
            .with_context(|| format!("-p: the port {} is unavailable", published.host_address))?;
        published.host_address = listener.local_addr()?;
        listeners.push(listener);
    }
    Ok(())
}

/// Starts the proxy for the container at `container_ip` with main process `pid`. Returns once it listens.
#[allow(clippy::zombie_processes, reason = "the proxy outlives this process")]
pub fn open(ports: &[PublishedPort], container_ip: Option<IpAddr>, pid: i32) -> anyhow::Result<()> {
    let Some(container_ip) = container_ip.filter(|_| !ports.is_empty()) else { return Ok(()) };

    let binary = std::env::current_exe().context("finding this binary")?;
    let mut command = Command::new(binary);
    command
        .args(["container", "ports", &container_ip.to_string(), &pid.to_string()])
        .args(ports.iter().map(PublishedPort::to_string));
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
pub async fn serve(ports: &[PublishedPort], container_ip: IpAddr, pid: i32) -> anyhow::Result<()> {
    let Ok(container) = open_pidfd(pid) else {
        // The container has already exited.
        return report_status(LISTENING);
    };

    for published in ports {
        match TcpListener::bind(published.host_address).await {
            Ok(listener) => {
                tokio::spawn(forward(listener, SocketAddr::from((container_ip, published.port))));
            }
            Err(error) => {
                return report_status(&format!("the port {} is unavailable: {error}", published.host_address));
            }
        }
    }

    report_status(LISTENING)?;
    container.readable().await.map(drop).context("waiting for the container to exit")
}

async fn forward(listener: TcpListener, target: SocketAddr) {
    loop {
        let Ok((mut client, _)) = listener.accept().await else {
            // Most likely out of descriptors; closing connections will free some.
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            continue;
        };
        tokio::spawn(async move {
            let Ok(mut container) = TcpStream::connect(target).await else { return };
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
        let check = |text: &str, expected: Option<&str>| {
            let parsed = parse(text).ok();
            let formatted =
                parsed.as_ref().map(|ports| ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "));
            assert_eq!(formatted.as_deref(), expected, "{text}");
            for published in parsed.into_iter().flatten() {
                assert_eq!(published.to_string().parse::<PublishedPort>().ok(), Some(published));
            }
        };

        check("8080:80", Some("0.0.0.0:8080->80/tcp"));
        check("127.0.0.1:8080:80/tcp", Some("127.0.0.1:8080->80/tcp"));
        check("[::1]:8080:80", Some("[::1]:8080->80/tcp"));
        check("80", Some("0.0.0.0:0->80/tcp"));
        check("127.0.0.1::80", Some("127.0.0.1:0->80/tcp"));
        check("1-2:3-4", Some("0.0.0.0:1->3/tcp 0.0.0.0:2->4/tcp"));

        for bad in ["1-2:3-5", "", "2-1:2-1", "80:0", "x:80", "99999:80", "80:80/udp", "a:80:80"] {
            check(bad, None);
        }
    }
}
