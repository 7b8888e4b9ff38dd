//! A port number and protocol (TCP or UDP) on which a node's ingress proxy listens. TCP and UDP have separate port
//! numbers, so a number alone is ambiguous.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

/// Written `80` or `80/UDP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Socket {
    pub port: u16,
    pub is_udp: bool,
}

impl Socket {
    /// The protocol name used by Services and pods.
    pub fn protocol(self) -> &'static str {
        if self.is_udp { "UDP" } else { "TCP" }
    }
}

impl fmt::Display for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.port, if self.is_udp { "/UDP" } else { "" })
    }
}

impl FromStr for Socket {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Socket, ParseIntError> {
        let udp_port = text.strip_suffix("/UDP");
        Ok(Socket { port: udp_port.unwrap_or(text).parse()?, is_udp: udp_port.is_some() })
    }
}
