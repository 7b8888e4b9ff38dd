//! Resource amounts as integers, as kube-scheduler counts them: CPU in millicores and everything else in units (bytes,
//! devices), rounded up.
//!
//! CPU, memory and ephemeral storage have fixed slots, because nearly every pod and node uses them. Other resources are
//! stored by name.

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use skiff_types::quantity;
use skiff_view::{Container, PodSpec};
use std::collections::BTreeMap;

/// The resources with a fixed slot.
pub const FIRST: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
pub const CPU: usize = 0;
pub const MEMORY: usize = 1;

/// A pod's requests or a node's allocatable resources. `extended` is sorted by name and has no zero entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Amounts {
    pub first: [i64; 3],
    pub extended: Vec<(Box<str>, i64)>,
}

impl Amounts {
    /// Converts an API resource list. Invalid quantities are skipped, because the API server has validated them.
    pub fn of<'a>(quantities: impl IntoIterator<Item = (&'a String, &'a Quantity)>) -> Self {
        let mut amounts = Amounts::default();
        for (name, quantity) in quantities {
            let Ok(quantity) = quantity::Quantity::parse(&quantity.0) else { continue };
            amounts.set(name, if name == FIRST[CPU] { quantity.milli_value() } else { quantity.value() });
        }
        amounts
    }

    fn position(&self, name: &str) -> Result<usize, usize> {
        self.extended.binary_search_by(|(resource, _)| (**resource).cmp(name))
    }

    fn slot(&mut self, name: &str) -> &mut i64 {
        if let Some(index) = FIRST.iter().position(|resource| *resource == name) {
            return &mut self.first[index];
        }
        let index = match self.position(name) {
            Ok(index) => index,
            Err(index) => {
                self.extended.insert(index, (name.into(), 0));
                index
            }
        };
        &mut self.extended[index].1
    }

    pub fn set(&mut self, name: &str, amount: i64) {
        if amount == self.get(name) {
            return;
        }

        *self.slot(name) = amount;
        if amount == 0 {
            self.extended.retain(|(_, amount)| *amount != 0);
        }
    }

    pub fn get(&self, name: &str) -> i64 {
        match FIRST.iter().position(|resource| *resource == name) {
            Some(index) => self.first[index],
            None => self.position(name).map_or(0, |index| self.extended[index].1),
        }
    }

    fn merge(&mut self, other: &Amounts, combine: impl Fn(i64, i64) -> i64) {
        for (index, amount) in other.first.iter().enumerate() {
            self.first[index] = combine(self.first[index], *amount);
        }
        for (name, amount) in &other.extended {
            let slot = self.slot(name);
            *slot = combine(*slot, *amount);
        }
    }

    pub fn add(&mut self, other: &Amounts) {
        self.merge(other, i64::saturating_add);
    }

    pub fn max(&mut self, other: &Amounts) {
        self.merge(other, i64::max);
    }

    /// A pod's effective requests: the sum of containers and sidecars, or the largest init container plus the sidecars
    /// before it if that is more, plus the pod overhead. Source: Kubernetes documentation, "Sidecar Containers",
    /// resource sharing within containers.
    pub fn requested_by(spec: &PodSpec) -> Amounts {
        let mut sum = Amounts::default();
        for regular in &spec.containers {
            sum.add(&container(regular));
        }

        let mut sidecars = Amounts::default();
        let mut peak = Amounts::default();
        for init_container in &spec.init_containers {
            let requests = container(init_container);
            if init_container.restart_policy.as_deref() == Some("Always") {
                sidecars.add(&requests);
            } else {
                // The sum covers the resources that only sidecars have.
                let shared = requests.extended.iter().map(|(name, _)| (name.clone(), sidecars.get(name))).collect();
                let mut concurrent = Amounts { first: sidecars.first, extended: shared };
                concurrent.add(&requests);
                peak.max(&concurrent);
            }
        }

        sum.add(&sidecars);
        sum.max(&peak);

        // Pod-level resources override the sum (Kubernetes documentation, "Pod-level resource specification").
        for (name, amount) in spec.resources.as_ref().map(requirements).iter().flat_map(Amounts::iter) {
            sum.set(name, amount);
        }

        sum.add(&Amounts::of(&spec.overhead));
        sum
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, i64)> {
        let first = FIRST.iter().copied().zip(self.first).filter(|(_, amount)| *amount != 0);
        first.chain(self.extended.iter().map(|(name, amount)| (&**name, *amount)))
    }
}

fn container(container: &Container) -> Amounts {
    container.resources.as_ref().map(requirements).unwrap_or_default()
}

/// A missing request defaults to the limit.
fn requirements(resources: &ResourceRequirements) -> Amounts {
    let quantities: BTreeMap<_, _> = resources.limits.iter().chain(&resources.requests).flatten().collect();
    Amounts::of(quantities)
}

/// The total requests of many pods. It is wide enough never to overflow, so additions can be reversed exactly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sums {
    pub first: [i128; 3],
    pub extended: Vec<(Box<str>, i128)>,
}

impl Sums {
    /// Adds the amounts multiplied by `factor`, which may be negative.
    pub fn add(&mut self, amounts: &Amounts, factor: i128) {
        for (index, amount) in amounts.first.iter().enumerate() {
            self.first[index] += i128::from(*amount) * factor;
        }
        for (name, amount) in &amounts.extended {
            let delta = i128::from(*amount) * factor;
            match self.extended.binary_search_by(|(resource, _)| resource.cmp(name)) {
                Ok(index) => {
                    self.extended[index].1 += delta;
                    if self.extended[index].1 == 0 {
                        self.extended.remove(index);
                    }
                }
                Err(index) => self.extended.insert(index, (name.clone(), delta)),
            }
        }
    }

    pub fn get(&self, name: &str) -> i128 {
        match FIRST.iter().position(|resource| *resource == name) {
            Some(index) => self.first[index],
            None => self.extended.iter().find(|(resource, _)| **resource == *name).map_or(0, |(_, amount)| *amount),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    #[test]
    fn pod_requests_are_its_peak_usage() {
        let check = |spec: Value, expected: Value| {
            let spec: PodSpec = skiff_json::from_value(spec).unwrap();
            let found: BTreeMap<_, _> = Amounts::requested_by(&spec).iter().map(|(k, v)| (k.to_owned(), v)).collect();
            assert_eq!(json!(found), expected);
        };

        let container = |cpu: &str| json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        let sidecar =
            |cpu: &str| json!({"name": "s", "restartPolicy": "Always", "resources": {"requests": {"cpu": cpu}}});

        check(json!({"containers": [container("100m"), container("1")]}), json!({"cpu": 1100}));
        check(
            json!({"containers": [container("1")], "initContainers": [container("3"), container("2")]}),
            json!({"cpu": 3000}),
        );
        check(
            json!({"containers": [container("1")], "initContainers": [sidecar("1"), container("2")]}),
            json!({"cpu": 3000}),
        );
        check(
            json!({"containers": [container("1")], "initContainers": [container("2"), sidecar("2")]}),
            json!({"cpu": 3000}),
        );
        check(json!({"containers": [container("1")], "overhead": {"cpu": "0.25"}}), json!({"cpu": 1250}));
        check(
            json!({"containers": [container("1"), container("1")], "resources": {"requests": {"cpu": "3"}}}),
            json!({"cpu": 3000}),
        );

        let limits = json!({"name": "c", "resources": {"limits": {"cpu": "2", "a.example/gpu": "1", "memory": "1Ki"},
            "requests": {"cpu": "0.5m"}}});
        check(json!({"containers": [limits]}), json!({"cpu": 1, "memory": 1024, "a.example/gpu": 1}));
    }

    #[test]
    fn subtraction_reverses_addition_exactly() {
        let huge = Amounts { first: [i64::MAX; 3], extended: vec![("g".into(), i64::MAX)] };
        let mut sums = Sums::default();
        sums.add(&huge, 1000);
        sums.add(&huge, -1000);

        assert_eq!(sums, Sums::default());
    }
}
