//! What a claim asks for, and the devices that were chosen for it as its status has them.

use super::offers::Offer;
use serde_json::{Value, json};
use skiff_api::meta::{list_at, str_at};
use skiff_view::{Document, Key, Table};

/// Of the lists that each step of the search walks.
const LIST_MAX: usize = 32;

/// One way to meet a request: its `exactly`, or one of its `firstAvailable`.
pub struct Way<'a> {
    pub claim: &'a Document,
    /// `REQUEST`, or `REQUEST/SUBREQUEST`.
    pub name: String,
    pub asks: &'a Value,
    /// The spec of its class.
    pub class: &'a Value,
}

impl<'a> Way<'a> {
    /// Those of a request, the preferred first.
    pub fn all(claim: &'a Document, request: &'a Value, classes: &'a Table<Document>) -> Result<Vec<Way<'a>>, String> {
        let name = str_at(request, &["name"]);
        let several =
            list_at(request, &["firstAvailable"]).iter().map(|one| (format!("{name}/{}", str_at(one, &["name"])), one));
        let way = |(name, asks): (String, &'a Value)| {
            let (way, class) = (Way { claim, name, asks, class: &Value::Null }, str_at(asks, &["deviceClassName"]));
            match classes.get(&Key::new("", class)) {
                None => Err(way.fault(&format!("device class {class} does not exist"))),
                _ if asks["adminAccess"] == true => Err(way.fault("adminAccess is not supported")),
                _ if !asks["capacity"]["requests"].is_null() => {
                    Err(way.fault("capacity is not supported; ask for whole devices, by a selector"))
                }
                _ if way.is_too_long() => Err(way.fault(&format!(
                    "it has a list of constraints, of their requests or of tolerations with more than {LIST_MAX} items"
                ))),
                Some(class) => Ok(Way { class: &class.json["spec"], ..way }),
            }
        };
        request.get("exactly").map(|asks| (name.to_owned(), asks)).into_iter().chain(several).map(way).collect()
    }

    /// Those of its claim, whichever requests they are about.
    pub fn constraints(&self) -> &'a [Value] {
        list_at(&self.claim.json, &["spec", "devices", "constraints"])
    }

    fn is_too_long(&self) -> bool {
        let names = self.constraints().iter().map(|one| list_at(one, &["requests"]));
        [self.constraints(), list_at(self.asks, &["tolerations"])]
            .into_iter()
            .chain(names)
            .any(|list| list.len() > LIST_MAX)
    }

    pub fn fault(&self, why: &str) -> String {
        format!("resourceclaim {:?}, request {}: {why:.500}", self.claim.identity.key.name, self.name)
    }

    /// Whether a constraint or a configuration of its claim is about it.
    pub fn is_meant(&self, by: &Value) -> bool {
        let names = list_at(by, &["requests"]);
        names.is_empty() || names.iter().any(|name| *name == self.name || name.as_str() == self.name.split('/').next())
    }
}

/// The allocation of a claim that gets these devices on a node.
pub fn allocation(claim: &Document, chosen: &[(&Way<'_>, &Offer<'_>)], node: &str) -> Value {
    let (mut results, mut config) = (Vec::new(), Vec::new());
    for (at, (way, Offer { id: [driver, pool, device], .. })) in chosen.iter().enumerate() {
        let mut result = json!({"request": way.name, "driver": driver, "pool": pool, "device": device});
        if let Some(tolerations) = way.asks.get("tolerations") {
            result["tolerations"] = tolerations.clone();
        }
        results.push(result);
        if at == 0 || chosen[at - 1].0.name != way.name {
            config.extend(
                list_at(way.class, &["config"])
                    .iter()
                    .map(|one| json!({"source": "FromClass", "requests": [way.name], "opaque": one["opaque"]})),
            );
        }
    }
    for one in list_at(&claim.json, &["spec", "devices", "config"]) {
        if let Some(mut one) = one.as_object().filter(|_| chosen.iter().any(|(way, _)| way.is_meant(one))).cloned() {
            one.insert("source".into(), "FromClaim".into());
            config.push(one.into());
        }
    }
    let mut allocation = json!({"devices": {}});
    for (field, list) in [("results", results), ("config", config)].into_iter().filter(|(_, list)| !list.is_empty()) {
        allocation["devices"][field] = list.into();
    }
    if let Some(selector) = reach(chosen, node) {
        allocation["nodeSelector"] = selector;
    }
    allocation
}

/// Nodes that reach all of the devices; None: every node. Where they differ in that, the one that is known to.
fn reach(chosen: &[(&Way<'_>, &Offer<'_>)], node: &str) -> Option<Value> {
    let is_local =
        |offer: &Offer<'_>| !str_at(offer.place, &["nodeName"]).is_empty() || offer.device["bindsToNode"] == true;
    let mut selectors: Vec<_> = chosen.iter().filter_map(|(_, offer)| offer.place.get("nodeSelector")).collect();
    selectors.dedup();
    if selectors.len() > 1 || chosen.iter().any(|(_, offer)| is_local(offer)) {
        return Some(
            json!({"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]}),
        );
    }
    selectors.pop().cloned()
}
