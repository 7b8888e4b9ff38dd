//! Checks whether a quota on Services has room for stable addresses, which a project can do without.

use crate::commands::compose::objects::{Objects, if_permitted, kind};
use crate::commands::compose::survey::Survey;
use skiff_compose::{Conversion, addresses};
use skiff_json::Value;

const QUOTA: &str = "ResourceQuota";

pub async fn has_room_for_addresses(objects: &Objects, survey: &Survey, draft: &Conversion) -> anyhow::Result<bool> {
    let is_new = |object: &&Value| kind(object) == "Service" && survey.find(object).is_none();
    let new_services: Vec<_> = draft.objects().filter(is_new).collect();
    if !new_services.iter().any(|service| addresses::is_implied(service)) {
        return Ok(true);
    }

    let quotas = if_permitted(objects.items(QUOTA, &objects.collection(QUOTA)).await)?.unwrap_or_default();
    Ok(room(&quotas).is_none_or(|room| room >= new_services.len()))
}

/// How many more Services the quotas allow. `None` if they set no limit.
fn room(quotas: &[Value]) -> Option<usize> {
    let room_in = |quota: &Value, resource: &str| {
        let count = |field: &str| quota["status"][field][resource].as_str()?.parse::<usize>().ok();
        Some(count("hard")?.saturating_sub(count("used")?))
    };

    quotas.iter().flat_map(|quota| ["services", "count/services"].map(|name| room_in(quota, name))).flatten().min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn only_a_limit_on_services_counts() {
        for (resource, used, expected) in
            [("services", "1", Some(2)), ("count/services", "4", Some(0)), ("pods", "1", None)]
        {
            let quota = json!({"status": {"hard": {resource: "3"}, "used": {resource: used}}});
            assert_eq!(room(&[quota]), expected, "{resource}");
        }
    }
}
