//! Sets of field paths, as stored in `managedFields`.
//!
//! A set is a tree with sorted branches. Its JSON form is the API's `fieldsV1`: `{"f:spec": {"f:ports":
//! {"k:{\"port\":80}": {".": {}, "f:name": {}}}}}`.
//!
//! Every write uses them, so they are built bottom-up and modified in place.

use super::path::{PathElement, SchemaRef};
use skiff_json::{Map, Value};

/// A set of paths.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FieldSet(Vec<Branch>);

/// The paths that start with one element. Never empty within a set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Branch {
    pub element: PathElement,
    /// The element itself is in the set.
    pub is_member: bool,
    pub below: FieldSet,
}

impl Branch {
    fn is_empty(&self) -> bool {
        !self.is_member && self.below.is_empty()
    }
}

/// Builds a set from unsorted branches, merging those with equal elements.
impl From<Vec<Branch>> for FieldSet {
    fn from(mut branches: Vec<Branch>) -> Self {
        branches.retain(|branch| !branch.is_empty());
        branches.sort_by(|a, b| a.element.cmp(&b.element));
        for alike in branches.chunk_by_mut(|a, b| a.element.cmp(&b.element).is_eq()).filter(|alike| alike.len() > 1) {
            let below = alike.iter_mut().flat_map(|branch| std::mem::take(&mut branch.below).0).collect();
            (alike[0].is_member, alike[0].below) = (alike.iter().any(|branch| branch.is_member), below);
        }
        branches.dedup_by(|later, first| later.element.cmp(&first.element).is_eq());
        FieldSet(branches)
    }
}

impl FromIterator<Branch> for FieldSet {
    fn from_iter<I: IntoIterator<Item = Branch>>(branches: I) -> Self {
        Vec::from_iter(branches).into()
    }
}

/// The union of many.
impl FromIterator<FieldSet> for FieldSet {
    fn from_iter<I: IntoIterator<Item = FieldSet>>(sets: I) -> Self {
        sets.into_iter().flat_map(|set| set.0).collect()
    }
}

impl FieldSet {
    /// A set containing the single path of these fields.
    pub fn of(fields: &[&str]) -> Self {
        let Some((first, rest)) = fields.split_first() else { return FieldSet::default() };
        let element = PathElement::Field((*first).into());
        FieldSet(vec![Branch { element, is_member: rest.is_empty(), below: FieldSet::of(rest) }])
    }

    /// Reads `fieldsV1`. None when it is not in that form.
    pub fn from_fields_v1(fields: &Value) -> Option<Self> {
        let fields = fields.as_object()?;
        let mut branches = Vec::with_capacity(fields.len());
        for (key, inner) in fields.iter().filter(|(key, _)| *key != ".") {
            let members = inner.as_object()?;
            let is_member = members.is_empty() || members.keys().any(|key| key == ".");
            let below = if members.is_empty() { FieldSet::default() } else { Self::from_fields_v1(inner)? };
            branches.push(Branch { element: PathElement::parse(key)?, is_member, below });
        }
        Some(branches.into())
    }

    pub fn to_fields_v1(&self) -> Value {
        self.encode(false)
    }

    fn encode(&self, is_member: bool) -> Value {
        let itself = (is_member && !self.is_empty()).then(|| (".".to_owned(), Value::Object(Map::new())));
        let below = self.0.iter().map(|branch| (branch.element.encoded(), branch.below.encode(branch.is_member)));
        Value::Object(itself.into_iter().chain(below).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn branch(&self, element: &PathElement) -> Option<&Branch> {
        self.0.binary_search_by(|branch| branch.element.cmp(element)).ok().map(|at| &self.0[at])
    }

    pub fn union(self, other: FieldSet) -> FieldSet {
        [self, other].into_iter().collect()
    }

    pub fn intersection(&self, other: &FieldSet) -> FieldSet {
        let both = |ours: &Branch| {
            let theirs = other.branch(&ours.element)?;
            let (is_member, below) = (ours.is_member && theirs.is_member, ours.below.intersection(&theirs.below));
            (is_member || !below.is_empty()).then(|| Branch { element: ours.element.clone(), is_member, below })
        };
        FieldSet(self.0.iter().filter_map(both).collect())
    }

    /// Removes the other set's paths. Returns false if none were present.
    pub fn remove_all(&mut self, other: &FieldSet) -> bool {
        let mut is_changed = false;
        self.0.retain_mut(|ours| {
            let Some(theirs) = other.branch(&ours.element) else { return true };
            is_changed |= ours.below.remove_all(&theirs.below) || ours.is_member && theirs.is_member;
            ours.is_member &= !theirs.is_member;
            !ours.is_empty()
        });
        is_changed
    }

    /// Paths of this set that are not in the other.
    pub fn difference(mut self, other: &FieldSet) -> FieldSet {
        self.remove_all(other);
        self
    }

    /// This set without the given paths and everything below them.
    pub fn without_below(mut self, other: &FieldSet) -> FieldSet {
        self.0.retain_mut(|ours| {
            let Some(theirs) = other.branch(&ours.element) else { return true };
            ours.below = std::mem::take(&mut ours.below).without_below(&theirs.below);
            !theirs.is_member && !ours.is_empty()
        });
        self
    }

    /// Adds the struct fields that lead to members: owning `a.b.c` implies owning `a` if `a` is a declared field.
    pub fn with_named_fields(mut self, shape: SchemaRef) -> FieldSet {
        for branch in self.0.iter_mut().filter(|branch| !branch.below.is_empty()) {
            if let (PathElement::Field(name), SchemaRef::Type(def)) = (&branch.element, shape) {
                branch.is_member |= def.field(name).is_some();
            }
            branch.below = std::mem::take(&mut branch.below).with_named_fields(shape.step(&branch.element));
        }
        self
    }

    /// The first `limit` paths, in order.
    pub fn paths(&self, limit: usize) -> Vec<String> {
        let mut out = Vec::new();
        self.collect("", limit, &mut out);
        out
    }

    /// The number of paths.
    pub fn count(&self) -> usize {
        self.0.iter().map(|branch| usize::from(branch.is_member) + branch.below.count()).sum()
    }

    fn collect(&self, prefix: &str, limit: usize, out: &mut Vec<String>) {
        let path = |branch: &Branch| format!("{prefix}{:.512}", branch.element.to_string());
        let remaining = limit.saturating_sub(out.len());
        out.extend(self.0.iter().filter(|branch| branch.is_member).take(remaining).map(path));
        for branch in self.0.iter().filter(|branch| !branch.below.is_empty()) {
            if out.len() < limit {
                branch.below.collect(&path(branch), limit, out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn fields_v1_round_trip() {
        for fields in [
            json!({}),
            json!({"f:data": {".": {}, "f:a": {}}}),
            json!({"f:spec": {"f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:name": {}}}}}),
            json!({"f:metadata": {"f:finalizers": {"v:\"e.com/a\"": {}}}}),
        ] {
            let set = FieldSet::from_fields_v1(&fields).expect("a set");
            assert_eq!(set.to_fields_v1(), fields);
        }
        assert_eq!(FieldSet::from_fields_v1(&json!({"x:1": {}})), None);
        assert_eq!(FieldSet::from_fields_v1(&json!([1])), None);
    }

    #[test]
    fn algebra() {
        let set = |fields: Value| FieldSet::from_fields_v1(&fields).expect("a set");
        let a = set(json!({"f:x": {".": {}, "f:y": {}}, "f:z": {}}));
        let b = set(json!({"f:x": {"f:y": {}}}));
        assert_eq!(a.clone().difference(&b).to_fields_v1(), json!({"f:x": {}, "f:z": {}}));
        assert_eq!(a.intersection(&b), b);
        assert_eq!(b.union(a.clone()), a);
        assert_eq!(a.paths(3), [".x", ".z", ".x.y"]);
    }
}
