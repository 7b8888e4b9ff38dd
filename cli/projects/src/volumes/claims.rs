//! Decides whether a project may use a PVC, so that it gets neither another project's data nor an empty volume.

use skiff_client::kinds::{PersistentVolumeClaim, ResourceExt as _};

/// A PVC that the file needs.
pub struct WantedClaim<'a> {
    /// Its volume has a `name`, which Docker would share between projects.
    pub is_global: bool,
    /// The project's StorageClass, if it has chosen one.
    pub class: Option<&'a str>,
    /// Whether this command chooses that class.
    pub is_new_class: bool,
}

/// The PVC that has its name in the project's namespace.
#[derive(Clone, Copy, Debug)]
pub struct LiveClaim<'a> {
    pub is_own: bool,
    pub class: Option<&'a str>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Verdict<'a> {
    Accept,
    /// It belongs to something else.
    Foreign,
    /// It is not in the class that this command chooses.
    WrongClass(&'a str),
    /// It is not in the class that an earlier command chose.
    StaysInFormerClass(&'a str),
    /// It can be created unless another namespace has the data. See [`is_namesake`].
    FindNamesake,
}

impl<'a> WantedClaim<'a> {
    pub fn verdict(&self, live: Option<LiveClaim<'_>>) -> Verdict<'a> {
        let Some(live) = live else {
            return if self.is_global { Verdict::FindNamesake } else { Verdict::Accept };
        };

        match self.class.filter(|class| live.class != Some(*class)) {
            _ if !live.is_own && !self.is_global => Verdict::Foreign,
            Some(class) if self.is_new_class => Verdict::WrongClass(class),
            Some(class) => Verdict::StaysInFormerClass(class),
            None => Verdict::Accept,
        }
    }
}

/// Whether Docker would know a project's PVC as the volume `name`.
pub fn is_namesake(claim: &PersistentVolumeClaim, name: &str) -> bool {
    claim.name() == name || format!("{}-{}", claim.namespace(), claim.name()) == name
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_client::kinds::decode;
    use skiff_json::json;

    #[test]
    fn a_claim_of_another_owner_or_class_is_not_taken_over() {
        let own = Some(LiveClaim { is_own: true, class: Some("slow") });
        let foreign = Some(LiveClaim { is_own: false, class: Some("slow") });

        for (live, class, situation, expected) in [
            (None, Some("fast"), "new-class", Verdict::Accept),
            (None, None, "global", Verdict::FindNamesake),
            (own, None, "new-class", Verdict::Accept),
            (own, Some("slow"), "new-class", Verdict::Accept),
            (own, Some("fast"), "new-class", Verdict::WrongClass("fast")),
            (own, Some("fast"), "", Verdict::StaysInFormerClass("fast")),
            (foreign, None, "", Verdict::Foreign),
            (foreign, Some("fast"), "new-class", Verdict::Foreign),
            (foreign, None, "global", Verdict::Accept),
            (foreign, Some("fast"), "global new-class", Verdict::WrongClass("fast")),
        ] {
            let wanted = WantedClaim {
                is_global: situation.contains("global"),
                class,
                is_new_class: situation.contains("new-class"),
            };
            assert_eq!(wanted.verdict(live), expected, "{live:?} {class:?} {situation}");
        }
    }

    #[test]
    fn a_namesake_may_have_its_project_as_a_prefix() {
        let claim = json!({"metadata": {"namespace": "shop", "name": "data"}});

        for (name, expected) in [("data", true), ("shop-data", true), ("blog-data", false)] {
            assert_eq!(is_namesake(&decode(&claim), name), expected, "{name}");
        }
    }
}
