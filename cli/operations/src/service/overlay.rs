//! The values of `--overlay` on which a command bases a decision. A node accepts further ones.

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq)]
pub enum Overlay {
    Auto,
    Vxlan,
    Wireguard,
}

impl Overlay {
    /// Returns `None` for any other value.
    pub fn parse(name: impl AsRef<str>) -> Option<Overlay> {
        clap::ValueEnum::from_str(name.as_ref(), false).ok()
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Overlay::Auto => "auto",
            Overlay::Vxlan => "vxlan",
            Overlay::Wireguard => "wireguard",
        }
    }
}
