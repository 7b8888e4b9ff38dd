//! `flowcontrol.apiserver.k8s.io`: API Priority and Fairness configuration.

mod flow_schema;
mod priority_level_configuration;

use crate::registry::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![flow_schema::kind(), priority_level_configuration::kind()]
}
