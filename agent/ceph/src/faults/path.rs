//! Tests the network path to a machine's OSD or monitor, on the ports and with the packet sizes that Ceph uses.
//!
//! The probe is the first step of Ceph's protocol, which needs no key and works while the OSD is marked down. Its
//! banner is padded, so it also fails on a path that loses only large packets. Source of the format: Ceph's
//! documentation, "msgr2 protocol", "Banner".

use futures_util::future::join_all;
use skiff_storage::observed::Role;
use skiff_storage::replicated::{MONITOR_PORT, OSD_PORTS};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const PREFIX: &[u8; 8] = b"ceph v2\n";
/// More than a jumbo frame.
const PAYLOAD_BYTES: u16 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Port {
    Responds,
    /// No daemon of Ceph has it.
    Unused,
    Fails,
}

pub(super) async fn reaches(address: IpAddr, role: Role, timeout: Duration) -> bool {
    let numbers = match role {
        Role::Monitor => MONITOR_PORT..=MONITOR_PORT,
        Role::Osd => OSD_PORTS,
    };

    let ports = join_all(numbers.map(|port| probe(SocketAddr::new(address, port), timeout))).await;
    ports.contains(&Port::Responds) && !ports.contains(&Port::Fails)
}

async fn probe(address: SocketAddr, timeout: Duration) -> Port {
    let deadline = tokio::time::Instant::now() + timeout;
    let mut stream = match tokio::time::timeout_at(deadline, TcpStream::connect(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Port::Unused,
        _ => return Port::Fails,
    };

    // Another program may listen on one of these ports.
    let mut prefix = [0; PREFIX.len()];
    let greeted = tokio::time::timeout_at(deadline, stream.read_exact(&mut prefix)).await;
    if !matches!(greeted, Ok(Ok(_))) || prefix != *PREFIX {
        return Port::Unused;
    }

    match tokio::time::timeout_at(deadline, exchange_banners(&mut stream)).await {
        Ok(Ok(())) => Port::Responds,
        _ => Port::Fails,
    }
}

/// Returns the daemon's own features with padding. It sends its first frame only when it has read all of that.
async fn exchange_banners(stream: &mut TcpStream) -> std::io::Result<()> {
    let mut features = vec![0; stream.read_u16_le().await?.into()];
    stream.read_exact(&mut features).await?;
    features.resize(PAYLOAD_BYTES.into(), 0);

    stream.write_all(&[&PREFIX[..], &PAYLOAD_BYTES.to_le_bytes(), &features].concat()).await?;
    stream.read_u8().await.map(drop)
}
