//! Ports of this machine that lead to a container: a process beside each container that has some, which ends with it.
//!
//! Node ports are not answered on the loopback (decision 15); people who try something on their own machine type `localhost`, and a process can answer there.

use anyhow::{Context as _, bail, ensure};
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::process::{Command, Stdio};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::{TcpListener, TcpStream};

const LISTENING: &str = "listening";

/// `[ADDRESS:]PORT:PORT` as Docker has it, TCP only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Published {
    pub at: SocketAddr,
    pub port: u16,
}

impl std::fmt::Display for Published {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}->{}/tcp", self.at, self.port)
    }
}

impl std::str::FromStr for Published {
    type Err = anyhow::Error;

    /// In either form: as it is typed, and as it is shown.
    fn from_str(text: &str) -> anyhow::Result<Published> {
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        ensure!(protocol == "tcp", "-p {text}: only TCP is led to a container; with --network host it needs no -p");
        let ports = ports.replace("->", ":");
        let (at, port) = ports.rsplit_once(':').with_context(|| format!("-p {text}: write HOST-PORT:PORT"))?;
        let (address, host_port) = at.rsplit_once(':').unwrap_or(("0.0.0.0", at));
        let number = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
        match (address.trim_matches(['[', ']']).parse::<IpAddr>(), number(host_port), number(port)) {
            (Ok(address), Some(host_port), Some(port)) => Ok(Published { at: (address, host_port).into(), port }),
            _ => bail!("-p {text}: write HOST-PORT:PORT, or ADDRESS:HOST-PORT:PORT"),
        }
    }
}

/// Refuses ports that somebody else has, before anything is started.
pub fn check(ports: &[Published]) -> anyhow::Result<()> {
    for published in ports {
        std::net::TcpListener::bind(published.at)
            .with_context(|| format!("-p: the port {} cannot be had", published.at))?;
    }
    Ok(())
}

/// Starts the process beside a container at `to`, whose first process is `pid`; returns when it listens.
#[allow(clippy::zombie_processes, reason = "it outlives this process, and is nobody's to wait for")]
pub fn open(ports: &[Published], to: IpAddr, pid: i32) -> anyhow::Result<()> {
    let own = std::env::current_exe().context("finding this binary")?;
    let mut command = Command::new(own);
    command
        .args(["container", "ports", &to.to_string(), &pid.to_string()])
        .args(ports.iter().map(Published::to_string));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).current_dir("/");
    // It goes on when the terminal is closed, and hears no Ctrl-C.
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    let mut child = command.spawn().context("starting the process that leads ports to the container")?;
    let mut said = String::new();
    if let Some(mut out) = child.stdout.take() {
        out.read_to_string(&mut said)?;
    }
    match said.trim() {
        LISTENING => Ok(()),
        "" => bail!("the process that leads ports to the container ended at once"),
        why => bail!("{why}"),
    }
}

/// Says that it listens, or why not, and that is all that it ever says.
fn answer(text: &str) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{text}")?;
    out.flush()?;
    let null = std::fs::OpenOptions::new().write(true).open("/dev/null")?;
    nix::unistd::dup2_stdout(&null).context("letting go of the caller")
}

/// What tells of a process's end.
fn process(pid: i32) -> std::io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: pidfd_open takes no pointers.
    let result = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    let number = i32::try_from(result).ok().filter(|number| *number >= 0).ok_or_else(std::io::Error::last_os_error)?;
    // SAFETY: the kernel has just made this descriptor, and nobody else has it.
    let descriptor = unsafe { OwnedFd::from_raw_fd(number) };
    // SAFETY: the registration owns the descriptor, so it is open as long as it is registered.
    unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }.map_err(std::io::Error::from)
}

/// Leads ports to a container, until its first process ends.
pub async fn serve(ports: &[Published], to: IpAddr, pid: i32) -> anyhow::Result<()> {
    let Ok(container) = process(pid) else {
        // It has ended already: there is nothing to lead to.
        return answer(LISTENING);
    };
    for published in ports {
        match TcpListener::bind(published.at).await {
            Ok(listener) => drop(tokio::spawn(lead(listener, SocketAddr::from((to, published.port))))),
            Err(error) => return answer(&format!("the port {} cannot be had: {error}", published.at)),
        }
    }
    answer(LISTENING)?;
    container.readable().await.map(drop).context("waiting for the container's end")
}

async fn lead(listener: TcpListener, to: SocketAddr) {
    loop {
        let Ok((mut client, _)) = listener.accept().await else {
            // Out of descriptors, most likely: connections that end give some back.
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
    fn ports() {
        let check = |text: &str, expect: Option<&str>| {
            let got = text.parse::<Published>().ok();
            assert_eq!(got.map(|published| published.to_string()).as_deref(), expect, "{text}");
            if let Some(published) = got {
                assert_eq!(published.to_string().parse::<Published>().ok(), Some(published));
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
