//! The built-in components that `--disable` turns off.

/// A set of components. The empty string parses as the empty set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disabled {
    pub load_balancer: bool,
    pub ingress: bool,
    pub local_path: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ComponentError {
    #[error("the built-in metrics give way once metrics-server is installed; remove this name from the list")]
    MetricsServer,
    #[error("only load-balancer (servicelb), ingress (traefik) and local-path (local-storage) can be disabled")]
    Unknown,
}

impl std::str::FromStr for Disabled {
    type Err = ComponentError;

    /// Parses comma-separated names, Skiff's or k3s's.
    fn from_str(names: &str) -> Result<Disabled, ComponentError> {
        let mut disabled = Disabled::default();
        for name in names.split(',').map(str::trim) {
            match name {
                "load-balancer" | "servicelb" => disabled.load_balancer = true,
                "ingress" | "traefik" => disabled.ingress = true,
                "local-path" | "local-storage" => disabled.local_path = true,
                "" => {}
                "metrics-server" => return Err(ComponentError::MetricsServer),
                _ => return Err(ComponentError::Unknown),
            }
        }
        Ok(disabled)
    }
}
