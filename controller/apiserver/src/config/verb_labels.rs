//! The setting that selects the `verb` label of creates and updates in the request metrics.

/// The naming of creates and updates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VerbLabels {
    /// Each request counts twice, so that queries for either naming find it.
    #[default]
    Both,
    /// `POST` and `PUT`, as in Kubernetes.
    Kubernetes,
    /// `CREATE` and `UPDATE`, as in the first releases.
    Legacy,
}

impl std::str::FromStr for VerbLabels {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<VerbLabels, Self::Err> {
        match text {
            "both" => Ok(VerbLabels::Both),
            "kubernetes" => Ok(VerbLabels::Kubernetes),
            "legacy" => Ok(VerbLabels::Legacy),
            _ => Err("expected both, kubernetes (POST and PUT) or legacy (CREATE and UPDATE)"),
        }
    }
}
