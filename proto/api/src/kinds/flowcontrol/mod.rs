//! How the API is shared among those who ask.

mod flow_schema;
mod priority_level_configuration;

use super::Kind;

pub(super) fn kinds() -> Vec<Kind> {
    vec![flow_schema::kind(), priority_level_configuration::kind()]
}
