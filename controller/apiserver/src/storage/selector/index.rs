//! Inverted index of objects by label and selectable field, at one revision.
//!
//! A kind is indexed from its first list with a selector on, so that writes of other kinds cost nothing here.

use super::attrs::{SelectorAttrs, find};
use super::interner::{Interner, Symbol};
use super::key_set::KeySet;
use crate::storage::watch_cache::Index;
use parking_lot::Mutex;
use skiff_api::field_selector;
use skiff_api::field_selector::FieldSelector;
use skiff_api::kinds;
use skiff_api::registry::{Kind, Registry};
use skiff_objects::selector::LabelSelector;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

/// The scope and selectors of a list.
pub struct SelectorQuery<'a> {
    /// The prefix of the keys, below the root of all objects: `core/pods/` or `core/pods/default/`.
    pub scope: &'a str,
    pub labels: &'a LabelSelector,
    pub fields: &'a FieldSelector,
}

/// Events are numerous, have a dozen selectable fields and are rarely listed, so their lists scan.
const UNINDEXED: &str = "core/events/";

/// Sorted by name, as in [`SelectorAttrs`].
type Pairs = Box<[(Symbol, Symbol)]>;

#[derive(PartialEq, Eq)]
struct Entry {
    labels: Pairs,
    fields: Pairs,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum AttrSource {
    Label,
    Field,
}

/// The objects of one kind.
struct KindIndex {
    kind: Arc<Kind>,
    /// By the key below the root.
    entries: BTreeMap<Symbol, Entry>,
    /// Keys that cannot be decrypted. While there are any, lists fall back to a scan, which reports the error.
    unreadable: BTreeSet<Symbol>,
    /// The keys of the objects that have a pair.
    keys_by_pair: HashMap<(AttrSource, Symbol, Symbol), KeySet>,
}

/// The index. See [`super`].
pub struct SelectorIndex {
    registry: Arc<Registry>,
    /// By `group/resource/`.
    kinds: HashMap<String, KindIndex>,
    /// The kinds that lists have asked for, by the same prefix.
    requested: Mutex<BTreeSet<String>>,
    interner: Interner,
}

/// The stored kind of a key prefix.
fn kind_at(registry: &Registry, key_prefix: &str) -> Option<Arc<Kind>> {
    let (group, plural) = key_prefix.strip_suffix('/')?.split_once('/')?;
    registry.stored(if group == "core" { "" } else { group }, plural)
}

/// Whether two registries agree on the kind of a key prefix.
fn is_same(left: &Registry, right: &Registry, key_prefix: &str) -> bool {
    match (kind_at(left, key_prefix), kind_at(right, key_prefix)) {
        (Some(left), Some(right)) => Arc::ptr_eq(&left, &right),
        (left, right) => left.is_none() && right.is_none(),
    }
}

/// `core/pods/` of `core/pods/default/a`.
fn kind_of(key: &str) -> Option<&str> {
    let (group, _) = key.split_once('/')?;
    let (resource, _) = key[group.len() + 1..].split_once('/')?;
    Some(&key[..group.len() + resource.len() + 2])
}

impl Default for SelectorIndex {
    fn default() -> SelectorIndex {
        let registry = kinds::builtin().clone();
        let interner = Interner::default();
        SelectorIndex { registry, kinds: HashMap::new(), requested: Mutex::default(), interner }
    }
}

impl Index for SelectorIndex {
    const BY_KIND: bool = true;

    fn outdated(&self, registry: &Registry) -> Vec<String> {
        let requested = self.requested.lock();
        let is_current =
            |prefix: &&String| self.kinds.contains_key(*prefix) && is_same(&self.registry, registry, prefix);
        requested.iter().filter(|prefix| !is_current(prefix)).cloned().collect()
    }

    fn set_kinds(&mut self, registry: &Arc<Registry>, outdated: &[String]) {
        for key_prefix in outdated {
            let keys = self.kinds.get(key_prefix).map(|index| index.entries.keys().cloned().collect::<Vec<_>>());
            for key in keys.into_iter().flatten() {
                self.apply(&key, None);
            }
            self.kinds.remove(key_prefix);
            match KindIndex::of(registry, key_prefix) {
                Some(empty) => {
                    self.kinds.insert(key_prefix.clone(), empty);
                }
                None => {
                    self.requested.get_mut().remove(key_prefix);
                }
            }
        }
        self.registry = registry.clone();
    }

    fn apply(&mut self, key: &str, object: Option<&[u8]>) {
        let Some((kind_index, interner)) = self.of(key) else { return };
        kind_index.unreadable.remove(key);
        let entry = object.map(|json| {
            let attrs = SelectorAttrs::of(&kind_index.kind, json);
            let mut intern_pairs = |pairs: &[(String, String)]| {
                pairs.iter().map(|(key, value)| (interner.intern(key), interner.intern(value))).collect()
            };
            Entry { labels: intern_pairs(&attrs.labels), fields: intern_pairs(&attrs.fields) }
        });
        kind_index.set(key, entry, interner);
    }

    fn unreadable(&mut self, key: &str) -> bool {
        self.apply(key, None);
        if let Some((kind_index, _)) = self.of(key) {
            kind_index.unreadable.insert(key.into());
        }
        true
    }
}

impl KindIndex {
    fn of(registry: &Registry, key_prefix: &str) -> Option<KindIndex> {
        let kind = kind_at(registry, key_prefix)?;
        Some(KindIndex { kind, entries: BTreeMap::new(), unreadable: BTreeSet::new(), keys_by_pair: HashMap::new() })
    }

    fn set(&mut self, key: &str, new: Option<Entry>, interner: &mut Interner) {
        let old = self.entries.get_key_value(key).map(|(key, entry)| (key.clone(), pairs(entry)));
        if let (Some((key, _)), Some(new)) = (&old, &new)
            && self.entries.get(key) == Some(new)
        {
            return;
        }

        let (key, old) = old.unwrap_or_else(|| (Symbol::from(key), Vec::new()));
        let new_pairs = new.as_ref().map(pairs).unwrap_or_default();
        for pair in new_pairs.iter().filter(|pair| !old.contains(pair)) {
            self.keys_by_pair.entry(pair.clone()).or_default().insert(key.clone());
        }
        for pair in old.into_iter().filter(|pair| !new_pairs.contains(pair)) {
            if let Some(keys) = self.keys_by_pair.get_mut(&pair) {
                keys.remove(&key);
                if keys.is_empty() {
                    self.keys_by_pair.remove(&pair);
                }
            }
        }

        let replaced = match new {
            Some(new) => self.entries.insert(key, new),
            None => self.entries.remove(&key),
        };
        drop(new_pairs);

        let replaced = replaced.into_iter().flat_map(|entry| [entry.labels, entry.fields]);
        for (name, value) in replaced.flat_map(Vec::from) {
            interner.release(name);
            interner.release(value);
        }
    }

    fn matches(&self, entry: &Entry, query: &SelectorQuery<'_>) -> bool {
        let field_terms = query.fields.terms().iter().filter(|term| !field_selector::is_in_key(&term.field));
        query.labels.matches_with(|name| find(&entry.labels, name))
            && field_terms
                .into_iter()
                .all(|term| (find(&entry.fields, &term.field).unwrap_or_default() == term.value) != term.negated)
    }

    /// The smallest candidate set for the equality requirements, or `None` if there are none.
    fn narrowest(&self, query: &SelectorQuery<'_>) -> Option<&KeySet> {
        static NONE: KeySet = KeySet::none();
        let labels = query.labels.exact_pairs().map(|(name, value)| (AttrSource::Label, name, value));
        let required = query.fields.terms().iter().filter(|term| !term.negated && !term.value.is_empty());
        let field_lookups = required
            .filter(|term| !field_selector::is_in_key(&term.field))
            .map(|term| (AttrSource::Field, term.field.as_str(), term.value.as_str()));
        let keys_with = |(source, name, value): (AttrSource, &str, &str)| {
            self.keys_by_pair.get(&(source, name.into(), value.into())).unwrap_or(&NONE)
        };
        labels.chain(field_lookups).map(keys_with).min_by_key(|keys| keys.len())
    }
}

fn pairs(entry: &Entry) -> Vec<(AttrSource, Symbol, Symbol)> {
    let index_keys = |source: AttrSource, pairs: &Pairs| {
        pairs.iter().map(|(key, value)| (source, key.clone(), value.clone())).collect::<Vec<_>>()
    };
    [index_keys(AttrSource::Label, &entry.labels), index_keys(AttrSource::Field, &entry.fields)].concat()
}

impl SelectorIndex {
    /// The index of a key's kind, or `None` if the key is not an object of an indexed kind.
    fn of(&mut self, key: &str) -> Option<(&mut KindIndex, &mut Interner)> {
        Some((self.kinds.get_mut(kind_of(key)?)?, &mut self.interner))
    }

    /// Asks for the kind of a scope to be indexed, and returns whether that remains to be done.
    pub fn request(&self, registry: &Registry, scope: &str) -> bool {
        let is_missing = |key_prefix: &&str| {
            !self.kinds.contains_key(*key_prefix) && *key_prefix != UNINDEXED && kind_at(registry, key_prefix).is_some()
        };
        let Some(key_prefix) = kind_of(scope).filter(is_missing) else { return false };
        self.requested.lock().insert(key_prefix.to_owned());
        true
    }

    /// Whether a scope was indexed with this registry's kind. Another kind may have other selectable fields.
    pub fn is_current_for(&self, registry: &Registry, scope: &str) -> bool {
        kind_of(scope).is_some_and(|key_prefix| is_same(&self.registry, registry, key_prefix))
    }

    /// The keys of the objects that match, in order; None for an unindexed kind or one with an unreadable object.
    pub fn pick(&self, query: &SelectorQuery<'_>) -> Option<Vec<String>> {
        let kind_index = self.kinds.get(kind_of(query.scope)?)?;
        if !kind_index.unreadable.is_empty() {
            return None;
        }

        let bounds = (Bound::Included(query.scope), Bound::Unbounded);
        let is_in_scope = |key: &str| key.starts_with(query.scope);
        let matching = |key: &Symbol, entry: &Entry| kind_index.matches(entry, query).then(|| key.to_string());

        Some(match kind_index.narrowest(query) {
            Some(keys) => {
                let keys = keys.since(query.scope).take_while(|key| is_in_scope(key));
                keys.filter_map(|key| matching(key, kind_index.entries.get(key)?)).collect()
            }
            None => {
                let entries = kind_index.entries.range::<str, _>(bounds).take_while(|(key, _)| is_in_scope(key));
                entries.filter_map(|(key, entry)| matching(key, entry)).collect()
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::{Value, json};

    fn index_of(scopes: &[&str]) -> SelectorIndex {
        let mut index = SelectorIndex::default();
        assert!(scopes.iter().all(|scope| index.request(kinds::builtin(), scope)));

        let outdated = index.outdated(kinds::builtin());
        index.set_kinds(kinds::builtin(), &outdated);
        index
    }

    /// An index with a reference copy of the objects.
    struct Checked {
        index: SelectorIndex,
        objects: BTreeMap<String, Value>,
    }

    impl Checked {
        fn new() -> Checked {
            Checked { index: index_of(&["core/pods/", "core/services/"]), objects: BTreeMap::new() }
        }

        fn put(&mut self, key: &str, object: Value) {
            self.index.apply(key, Some(object.to_string().as_bytes()));
            self.objects.insert(key.into(), object);
        }

        fn remove(&mut self, key: &str) {
            self.index.apply(key, None);
            self.objects.remove(key);
        }

        fn check(&self, scope: &str, labels: &str, fields: &str) -> usize {
            let kind = kinds::stored("", "pods").unwrap();
            let labels = LabelSelector::parse(labels).unwrap();
            let fields = FieldSelector::parse(&kind, fields).unwrap();
            let found = self.index.pick(&SelectorQuery { scope, labels: &labels, fields: &fields }).unwrap();

            let matches = |object: &Value| {
                labels.matches(object["metadata"]["labels"].as_object()) && fields.matches(&kind, object)
            };
            let matching = self.objects.iter().filter(|(key, object)| key.starts_with(scope) && matches(object));

            assert_eq!(found, matching.map(|(key, _)| key.clone()).collect::<Vec<_>>(), "{scope} {labels} {fields:?}");
            found.len()
        }
    }

    fn pod(labels: Value, node: &str, phase: &str) -> Value {
        json!({"metadata": {"labels": labels}, "spec": {"nodeName": node}, "status": {"phase": phase}})
    }

    #[test]
    fn index_matches_full_scan() {
        let mut checked = Checked::new();
        let mut random = skiff_test_support::Random::new(7);

        for round in 0..2000 {
            let key = format!("core/pods/{}/p{}", ["a", "ab", "b"][random.below(3) as usize], random.below(40));
            match random.below(4) {
                0 => checked.remove(&key),
                _ => {
                    let app = ["web", "db", ""][random.below(3) as usize];
                    let tier = format!("t{}", random.below(5));
                    let labels = json!({"app": app, "tier": tier});
                    checked.put(
                        &key,
                        pod(
                            labels,
                            ["", "n1", "n2"][random.below(3) as usize],
                            ["Pending", "Running"][random.below(2) as usize],
                        ),
                    );
                }
            }

            if round % 50 > 0 {
                continue;
            }

            for scope in ["core/pods/", "core/pods/a/", "core/pods/none/"] {
                for (labels, fields) in [
                    ("app=web", ""),
                    ("app=web,tier=t1", ""),
                    ("app in (web,db)", ""),
                    ("!app", ""),
                    ("app!=web,tier", ""),
                    ("app=", ""),
                    ("", "spec.nodeName=n1"),
                    ("app=db", "spec.nodeName=n2,status.phase!=Running"),
                    ("", "spec.nodeName="),
                    ("app=nobody", ""),
                    ("", "status.phase=Running"),
                ] {
                    checked.check(scope, labels, fields);
                }
            }
        }

        assert!(checked.check("core/pods/", "app=web", "") > 0);
        for key in checked.objects.keys().cloned().collect::<Vec<_>>() {
            checked.remove(&key);
        }

        let is_empty = |kind: &KindIndex| kind.entries.is_empty() && kind.keys_by_pair.is_empty();
        assert!(checked.index.kinds.values().all(is_empty), "deleted objects leave nothing in the index");
        assert_eq!(checked.index.interner.len(), 0);
    }

    #[test]
    fn separates_kinds_and_ignores_other_keys() {
        let mut checked = Checked::new();
        checked.put("core/pods/a/p", pod(json!({"app": "web"}), "n1", ""));
        checked.index.apply("core/services/a/p", Some(br#"{"metadata":{"labels":{"app":"web"}}}"#));
        checked.index.apply("core/nothing/a/p", Some(b"{}"));
        checked.index.apply("ranges", Some(b"7"));

        assert_eq!(checked.check("core/pods/", "app=web", ""), 1);
    }

    #[test]
    fn unreadable_object_forces_full_scan() {
        let labels = LabelSelector::parse("app=web").unwrap();
        let fields = FieldSelector::default();
        let query = |scope| SelectorQuery { scope, labels: &labels, fields: &fields };
        let mut index = index_of(&["core/secrets/", "core/pods/"]);
        let pod = pod(json!({"app": "web"}), "n1", "").to_string();

        for key in ["core/secrets/a/s", "core/pods/a/p"] {
            index.apply(key, Some(pod.as_bytes()));
        }

        assert!(index.unreadable("core/secrets/a/s"));
        assert_eq!(index.pick(&query("core/secrets/")), None);
        assert_eq!(index.pick(&query("core/pods/")).map(|keys| keys.len()), Some(1));

        index.apply("core/secrets/a/s", Some(pod.as_bytes()));
        assert_eq!(index.pick(&query("core/secrets/")).map(|keys| keys.len()), Some(1));
    }
}
