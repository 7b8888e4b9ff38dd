//! All other names: which resolvers this machine uses, and asking them.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use hickory_proto::op::{Message, MessageType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// For one resolver; a stub resolver in a pod gives up after five seconds, and should hear of the second one before that.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const DNS_PORT: u16 = 53;
/// systemd-resolved keeps the real resolvers here when `/etc/resolv.conf` names only its own stub.
const BEHIND_THE_STUB: &str = "/run/systemd/resolve/resolv.conf";

/// The resolvers of this machine, never `own` (the cluster's address) and never a loopback stub: to a pod's network, and to this server, that would
/// lead back here. Empty when there are none.
pub fn host_upstreams(own: Option<IpAddr>) -> Vec<SocketAddr> {
    [Path::new("/etc/resolv.conf"), Path::new(BEHIND_THE_STUB)]
        .into_iter()
        .map(|path| nameservers(&fs::read_to_string(path).unwrap_or_default(), own))
        .find(|found| !found.is_empty())
        .unwrap_or_default()
}

/// The usable `nameserver` lines of a resolv.conf(5).
pub fn nameservers(text: &str, own: Option<IpAddr>) -> Vec<SocketAddr> {
    let mut found = Vec::new();
    for line in text.lines() {
        let mut words = line.split_ascii_whitespace();
        let (Some("nameserver"), Some(address)) = (words.next(), words.next()) else { continue };
        let Ok(ip) = address.parse::<IpAddr>() else { continue };
        let usable = !ip.is_loopback() && !ip.is_unspecified() && Some(ip) != own;
        if usable && !found.contains(&SocketAddr::new(ip, DNS_PORT)) {
            found.push(SocketAddr::new(ip, DNS_PORT));
        }
    }
    found
}

/// Asks one resolver; again over TCP where its answer is cut short.
pub(crate) async fn ask(upstream: SocketAddr, question: &Message) -> io::Result<Message> {
    let answer = timeout(ANSWER_WITHIN, over_udp(upstream, question)).await??;
    if answer.metadata.truncation { timeout(ANSWER_WITHIN, over_tcp(upstream, question)).await? } else { Ok(answer) }
}

/// What was received, if it answers this question: its id is drawn by lot, so that a stranger's answer is not believed.
fn accept(question: &Message, received: &[u8]) -> Option<Message> {
    let answer =
        Message::from_vec(received).ok().filter(|answer| answer.metadata.message_type == MessageType::Response)?;
    (answer.metadata.id == question.metadata.id && answer.queries == question.queries).then_some(answer)
}

async fn over_udp(upstream: SocketAddr, question: &Message) -> io::Result<Message> {
    let any: SocketAddr = if upstream.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(upstream).await?;
    socket.send(&question.to_vec().map_err(io::Error::other)?).await?;
    let mut buffer = vec![0; 4096];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Some(answer) = accept(question, &buffer[..length]) {
            return Ok(answer);
        }
    }
}

async fn over_tcp(upstream: SocketAddr, question: &Message) -> io::Result<Message> {
    let mut stream = TcpStream::connect(upstream).await?;
    write_framed(&mut stream, &question.to_vec().map_err(io::Error::other)?).await?;
    let answer = read_framed(&mut stream).await?;
    accept(question, &answer)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{upstream} answered something else")))
}

/// A message on a stream is preceded by its length in two bytes (RFC 1035, 4.2.2).
pub(crate) async fn write_framed(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len())
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "a DNS message longer than 65535 bytes"))?;
    let mut bytes = length.to_be_bytes().to_vec();
    bytes.extend_from_slice(message);
    stream.write_all(&bytes).await
}

pub(crate) async fn read_framed(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut bytes = vec![0; usize::from(length)];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stubs_are_never_upstream() {
        fn check(text: &str, expect: &[&str]) {
            let expect: Vec<SocketAddr> = expect.iter().map(|text| text.parse().unwrap()).collect();
            assert_eq!(nameservers(text, Some(IpAddr::from([10, 43, 0, 10]))), expect, "{text}");
        }
        check("nameserver 127.0.0.53\noptions edns0\n", &[]);
        check(
            "# nameserver 9.9.9.9\nnameserver\t192.0.2.1 # first\nsearch x\nnameserver 192.0.2.1\nnameserver 2001:db8::1",
            &["192.0.2.1:53", "[2001:db8::1]:53"],
        );
        check("nameserver 10.43.0.10\nnameserver ::1\nnameserver nonsense\nnameserver", &[]);
        check("", &[]);
    }
}
