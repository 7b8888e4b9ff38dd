//! Sets of field paths, as stored in `managedFields`.
//!
//! A set is a tree with sorted branches. Its JSON form is the API's `fieldsV1`: `{"f:spec": {"f:ports":
//! {"k:{\"port\":80}": {".": {}, "f:name": {}}}}}`.
//!
//! Every write uses them, and most touch few paths. So a stored set is decoded one level at a time, and the levels that
//! stay unchanged keep their JSON.

use super::path::{PathElement, SchemaRef};
use skiff_json::{Map, Value};
use std::sync::OnceLock;

/// A set of paths.
#[derive(Debug, Clone, Default)]
pub struct FieldSet {
    branches: OnceLock<Vec<Branch>>,
    /// The JSON that the set was read from, while it is unchanged. Otherwise empty.
    source_json: Map,
}

impl PartialEq for FieldSet {
    fn eq(&self, other: &FieldSet) -> bool {
        self.branches() == other.branches()
    }
}

/// The paths that start with one element. Never empty within a set.
#[derive(Debug, Clone, PartialEq)]
pub struct Branch {
    pub element: PathElement,
    /// The element itself is in the set.
    pub is_member: bool,
    pub below: FieldSet,
}

impl Branch {
    /// Reads a member of `fieldsV1`.
    fn read(key: &str, inner: &Value) -> Option<Branch> {
        let inner = inner.as_object()?;
        let is_member = inner.is_empty() || inner.contains_key(".");
        Some(Branch { element: PathElement::parse(key)?, is_member, below: FieldSet::read(inner) })
    }

    fn is_empty(&self) -> bool {
        !self.is_member && self.below.is_empty()
    }
}

/// Builds a set from unsorted branches, merging those with equal elements.
impl From<Vec<Branch>> for FieldSet {
    fn from(mut branches: Vec<Branch>) -> Self {
        branches.retain(|branch| !branch.is_empty());
        branches.sort_by(|a, b| a.element.cmp(&b.element));
        for duplicates in
            branches.chunk_by_mut(|a, b| a.element.cmp(&b.element).is_eq()).filter(|duplicates| duplicates.len() > 1)
        {
            let below = duplicates.iter_mut().map(|branch| std::mem::take(&mut branch.below)).collect();
            duplicates[0].is_member = duplicates.iter().any(|branch| branch.is_member);
            duplicates[0].below = below;
        }
        branches.dedup_by(|later, first| later.element.cmp(&first.element).is_eq());
        FieldSet::of_sorted(branches)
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
        let mut sets: Vec<FieldSet> = sets.into_iter().filter(|set| !set.is_empty()).collect();
        match sets.len() {
            0 | 1 => sets.pop().unwrap_or_default(),
            _ => sets.iter_mut().flat_map(|set| std::mem::take(set.branches_mut())).collect(),
        }
    }
}

impl FieldSet {
    /// A set containing the single path of these fields.
    pub fn of(fields: &[&str]) -> Self {
        let Some((first, rest)) = fields.split_first() else { return FieldSet::default() };
        let element = PathElement::Field((*first).into());
        FieldSet::of_sorted(vec![Branch { element, is_member: rest.is_empty(), below: FieldSet::of(rest) }])
    }

    fn of_sorted(branches: Vec<Branch>) -> Self {
        FieldSet { branches: branches.into(), source_json: Map::new() }
    }

    /// Reads `fieldsV1`. None when it is not in that form. Stored parts were checked when they were written.
    pub fn from_fields_v1(fields: &Value) -> Option<Self> {
        fn is_valid(fields: &Value) -> bool {
            let is_path =
                |(key, inner): (&String, _)| key == "." || PathElement::parse(key).is_some() && is_valid(inner);
            fields.as_object().is_some_and(|fields| fields.source().is_some() || fields.iter().all(is_path))
        }
        fields.as_object().filter(|_| is_valid(fields)).map(FieldSet::read)
    }

    fn read(fields: &Map) -> Self {
        let has_paths = fields.keys().any(|key| key != ".");
        FieldSet { branches: OnceLock::new(), source_json: if has_paths { fields.clone() } else { Map::new() } }
    }

    fn branches(&self) -> &[Branch] {
        if self.source_json.is_empty() {
            return self.branches.get().map_or(&[], Vec::as_slice);
        }
        self.branches.get_or_init(|| {
            let set: FieldSet = self.source_json.iter().filter_map(|(key, inner)| Branch::read(key, inner)).collect();
            set.branches.into_inner().unwrap_or_default()
        })
    }

    fn branches_mut(&mut self) -> &mut Vec<Branch> {
        self.branches();
        self.source_json.clear();
        self.branches.get_or_init(Vec::new);
        self.branches.get_mut().expect("it was just initialized")
    }

    pub fn to_fields_v1(&self) -> Value {
        self.encode(false)
    }

    fn encode(&self, is_member: bool) -> Value {
        let can_reuse_source = || !self.source_json.is_empty() && self.source_json.contains_key(".") == is_member;
        if self.is_empty() || can_reuse_source() {
            return Value::Object(self.source_json.clone());
        }

        let own_entry = is_member.then(|| (".".to_owned(), Value::Object(Map::new())));
        let below = |branch: &Branch| (branch.element.encoded(), branch.below.encode(branch.is_member));
        Value::Object(own_entry.into_iter().chain(self.branches().iter().map(below)).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.source_json.is_empty() && self.branches().is_empty()
    }

    pub fn branch(&self, element: &PathElement) -> Option<&Branch> {
        let branches = self.branches();
        branches.binary_search_by(|branch| branch.element.cmp(element)).ok().map(|index| &branches[index])
    }

    pub fn union(self, other: FieldSet) -> FieldSet {
        [self, other].into_iter().collect()
    }

    pub fn intersection(&self, other: &FieldSet) -> FieldSet {
        if other.is_empty() {
            return FieldSet::default();
        }
        let intersect = |branch: &Branch| {
            let other_branch = other.branch(&branch.element)?;
            let is_member = branch.is_member && other_branch.is_member;
            let below = branch.below.intersection(&other_branch.below);
            (is_member || !below.is_empty()).then(|| Branch { element: branch.element.clone(), is_member, below })
        };
        FieldSet::of_sorted(self.branches().iter().filter_map(intersect).collect())
    }

    /// Removes the other set's paths. Returns false if none were present.
    pub fn remove_all(&mut self, other: &FieldSet) -> bool {
        if other.is_empty() || self.is_empty() {
            return false;
        }

        let source_json = self.source_json.clone();
        let mut is_changed = false;
        self.branches_mut().retain_mut(|branch| {
            let Some(other_branch) = other.branch(&branch.element) else { return true };
            let has_removed_below = branch.below.remove_all(&other_branch.below);
            is_changed |= has_removed_below || branch.is_member && other_branch.is_member;
            branch.is_member &= !other_branch.is_member;
            !branch.is_empty()
        });

        if !is_changed {
            self.source_json = source_json;
        }
        is_changed
    }

    /// Adds the other set's paths.
    pub fn add(&mut self, other: FieldSet) {
        if other.intersection(self) != other {
            *self = std::mem::take(self).union(other);
        }
    }

    /// Paths of this set that are not in the other.
    pub fn difference(mut self, other: &FieldSet) -> FieldSet {
        self.remove_all(other);
        self
    }

    /// This set without the given paths and everything below them.
    pub fn without_below(mut self, other: &FieldSet) -> FieldSet {
        self.branches_mut().retain_mut(|branch| {
            let Some(other_branch) = other.branch(&branch.element) else { return true };
            branch.below = std::mem::take(&mut branch.below).without_below(&other_branch.below);
            !other_branch.is_member && !branch.is_empty()
        });
        self
    }

    /// Adds the struct fields that lead to members: owning `a.b.c` implies owning `a` if `a` is a declared field.
    pub fn with_named_fields(mut self, shape: SchemaRef) -> FieldSet {
        for branch in self.branches_mut().iter_mut().filter(|branch| !branch.below.is_empty()) {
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
        self.branches().iter().map(|branch| usize::from(branch.is_member) + branch.below.count()).sum()
    }

    fn collect(&self, prefix: &str, limit: usize, out: &mut Vec<String>) {
        let path = |branch: &Branch| format!("{prefix}{:.512}", branch.element.to_string());
        let remaining = limit.saturating_sub(out.len());
        out.extend(self.branches().iter().filter(|branch| branch.is_member).take(remaining).map(path));
        for branch in self.branches().iter().filter(|branch| !branch.below.is_empty()) {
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
    fn a_stored_set_keeps_the_text_of_unchanged_levels() {
        let stored = br#"{"f:a":{".":{},"f:b":{},"f:c":{}},"f:spec":{"f:z":{},"f:y":{}}}"#;
        let mut set = FieldSet::from_fields_v1(&skiff_json::parse_lazily(stored).unwrap()).unwrap();
        assert!(!set.remove_all(&FieldSet::of(&["spec", "x"])));
        assert_eq!(set.to_fields_v1().to_string().as_bytes(), stored);
        assert!(set.remove_all(&FieldSet::of(&["a"])));

        set.add(FieldSet::of(&["d"]));
        assert_eq!(
            set.to_fields_v1().to_string(),
            r#"{"f:a":{"f:b":{},"f:c":{}},"f:d":{},"f:spec":{"f:z":{},"f:y":{}}}"#
        );
    }

    #[test]
    fn computes_difference_intersection_and_union() {
        let set = |fields: Value| FieldSet::from_fields_v1(&fields).expect("a set");
        let superset = set(json!({"f:x": {".": {}, "f:y": {}}, "f:z": {}}));
        let subset = set(json!({"f:x": {"f:y": {}}}));

        assert_eq!(superset.clone().difference(&subset).to_fields_v1(), json!({"f:x": {}, "f:z": {}}));
        assert_eq!(superset.intersection(&subset), subset);
        assert_eq!(subset.union(superset.clone()), superset);
        assert_eq!(superset.paths(3), [".x", ".z", ".x.y"]);
    }
}
