//! Starts the user's browser, and identifies the local user behind a connection.

use nix::unistd::{Uid, User};
use std::net::SocketAddr;
use std::process::Stdio;

const IS_MACOS: bool = cfg!(target_os = "macos");

fn sudo_user() -> Option<User> {
    let uid = std::env::var("SUDO_UID").ok().filter(|_| Uid::current().is_root())?.parse().ok()?;
    User::from_uid(Uid::from_raw(uid)).ok()?
}

/// Opens `url` with `$BROWSER` or the system's default. Under sudo, the browser runs as the user who called sudo.
pub fn open(url: &str) -> std::io::Result<()> {
    let env_value = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    // Without a display, xdg-open would start a text browser.
    if !IS_MACOS && ["BROWSER", "DISPLAY", "WAYLAND_DISPLAY"].into_iter().all(|name| env_value(name).is_none()) {
        return Err(std::io::Error::other("this session has no display"));
    }

    let opener = if IS_MACOS { "open" } else { "xdg-open" };
    let mut command = tokio::process::Command::new(env_value("BROWSER").unwrap_or(opener.into()));
    if let Some(user) = sudo_user() {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw()).env("HOME", user.dir);
        command.env("XDG_RUNTIME_DIR", format!("/run/user/{}", user.uid));
    }

    // In its own process group, the browser survives Ctrl-C.
    command.arg(url).process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().map(drop)
}

/// Whether the connection from `peer` to `port` belongs to this user, the user who called sudo, or root.
pub fn is_own_connection(peer: SocketAddr, port: u16) -> bool {
    if IS_MACOS {
        return is_listed_by_lsof(peer, port);
    }

    let table = std::fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    socket_owner(&table, peer, port)
        .is_some_and(|uid| uid.is_root() || uid == Uid::current() || sudo_user().is_some_and(|user| user.uid == uid))
}

/// For a system without `/proc`. If `lsof` fails, the user can still open the printed link.
fn is_listed_by_lsof(peer: SocketAddr, port: u16) -> bool {
    let uid = sudo_user().map_or(Uid::current(), |user| user.uid);
    let mut lsof = std::process::Command::new("/usr/sbin/lsof");
    lsof.args(["-nP", "-Fn", "-a", &format!("-u{uid}"), &format!("-iTCP@{peer}"), "-sTCP:ESTABLISHED"]);

    // The direction tells the browser's end from this process's own.
    let expected = format!("n{peer}->127.0.0.1:{port}");
    lsof.output().is_ok_and(|output| String::from_utf8_lossy(&output.stdout).lines().any(|line| line == expected))
}

fn socket_owner(table: &str, peer: SocketAddr, port: u16) -> Option<Uid> {
    let SocketAddr::V4(peer) = peer else { return None };
    let entry = |ip: [u8; 4], port: u16| format!("{:08X}:{port:04X}", u32::from_ne_bytes(ip));
    // Only an established socket (01) counts: the kernel lists closed ones as root's.
    let expected_columns = [&entry(peer.ip().octets(), peer.port()), &entry([127, 0, 0, 1], port), "01"];
    let mut rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let row = rows.find(|row| row.get(1..4) == Some(&expected_columns[..]))?;
    let uid = row.get(7)?.parse().ok()?;
    Some(Uid::from_raw(uid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_is_that_of_the_established_client_socket() {
        let table = "0: 0100007F:1F90 0100007F:C350 01 0:0 0:0 0 1000 0 7\n\
                     1: 0100007F:C350 0100007F:1F90 01 0:0 0:0 0 1001 0 8\n\
                     2: 0100007F:C351 0100007F:1F90 05 0:0 0:0 0 0 0 0";
        let owner = |peer: &str| socket_owner(table, peer.parse().unwrap(), 8080).map(Uid::as_raw);

        assert_eq!(owner("127.0.0.1:50000"), Some(1001));
        assert_eq!(owner("127.0.0.1:50001"), None);
        assert_eq!(owner("127.0.0.2:50000"), None);
    }
}
