//! `Value` and `Map`: a JSON tree whose objects are shared until they change, and parsed when they are read.

use crate::members::Members;
use crate::name::Name;
use crate::scan::{Document, Token, Tokens};
use serde_json::Number;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

/// Any JSON value.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    Array(Vec<Value>),
    Object(Map),
}

/// A JSON object. Members keep their insertion order, which equality ignores.
///
/// Cloning takes constant time. Mutable access copies one level if the map is shared, and discards its source text, so
/// code on a hot path checks whether a change is needed before it asks for it.
#[derive(Clone, Default)]
pub struct Map(Option<Arc<Node>>);

/// At least one of the two fields is set.
#[derive(Clone)]
struct Node {
    members: OnceLock<Members<Value>>,
    /// The document that this object was read from and its number there, while it is unchanged.
    source: Option<(Arc<Document>, u32)>,
}

impl Node {
    #[inline]
    fn members(&self) -> &Members<Value> {
        self.members.get_or_init(|| {
            let Some((document, object)) = &self.source else { return Members::with_capacity(4) };
            // One more for the resourceVersion, which is added to every stored object's metadata.
            let mut members = Members::with_capacity(document.len_of(*object) + 1);
            let mut tokens = document.inside(*object);
            while let Token::Text(key) = tokens.read() {
                members.insert(Name::new(key), read(document, &mut tokens).unwrap_or_default());
            }
            members
        })
    }
}

/// Validates JSON, and defers the parsing of each object until its members are read. The text is copied, and is kept
/// for as long as any unchanged object of it.
///
/// Returns `None` unless the text is compact and `serde_json` would accept it.
pub fn parse_lazily(json: &[u8]) -> Option<Value> {
    let document = Arc::new(Document::scan(json)?);
    read(&document, &mut document.root())
}

/// The next value, or `None` at the end of an array.
fn read(document: &Arc<Document>, tokens: &mut Tokens<'_>) -> Option<Value> {
    Some(match tokens.read() {
        Token::Null => Value::Null,
        Token::Bool(flag) => Value::Bool(flag),
        Token::Number(number) => Value::Number(number),
        Token::Text(text) => Value::String(text.into_owned()),
        Token::Array => Value::Array(std::iter::from_fn(|| read(document, tokens)).collect()),
        Token::EmptyObject => Value::Object(Map::new()),
        Token::Object(object) => {
            let node = Node { members: OnceLock::new(), source: Some((document.clone(), object)) };
            Value::Object(Map(Some(Arc::new(node))))
        }
        Token::End => return None,
    })
}

type Member = (Name, Value);
pub type Iter<'m> = std::iter::Map<std::slice::Iter<'m, Member>, fn(&Member) -> (&String, &Value)>;
pub type IterMut<'m> = std::iter::Map<std::slice::IterMut<'m, Member>, fn(&mut Member) -> (&String, &mut Value)>;

impl Map {
    pub const fn new() -> Map {
        Map(None)
    }

    pub fn with_capacity(capacity: usize) -> Map {
        Map::of(Members::with_capacity(capacity))
    }

    pub(crate) fn from_names(members: impl Iterator<Item = Member>) -> Map {
        let mut collected = Members::with_capacity(members.size_hint().0);
        for (key, value) in members {
            collected.insert(key, value);
        }
        if collected.list().is_empty() { Map::new() } else { Map::of(collected) }
    }

    fn of(members: Members<Value>) -> Map {
        Map(Some(Arc::new(Node { members: members.into(), source: None })))
    }

    #[inline]
    fn list(&self) -> &[Member] {
        self.0.as_ref().map_or(&[], |node| node.members().list())
    }

    fn position(&self, key: &str) -> Option<usize> {
        self.0.as_ref()?.members().position(key)
    }

    fn members_mut(&mut self) -> &mut Members<Value> {
        let node = self.0.get_or_insert_with(|| Arc::new(Node { members: OnceLock::new(), source: None }));
        // Parsed before it is copied, so that both copies share the objects below.
        node.members();
        let node = Arc::make_mut(node);
        node.source = None;
        node.members.get_mut().expect("the members were just parsed")
    }

    /// The text that this object was read from by [`parse_lazily`], unless it was accessed mutably since.
    pub fn source(&self) -> Option<&str> {
        let (document, object) = self.0.as_ref()?.source.as_ref()?;
        Some(document.text_of(*object))
    }

    /// An upper bound for the nesting of [`Map::source`].
    pub fn source_depth_max(&self) -> usize {
        self.0.as_ref().and_then(|node| node.source.as_ref()).map_or(0, |(document, _)| document.depth)
    }

    /// Whether one is an unchanged clone of the other, or both have the same source text. This implies equality, and
    /// parses nothing.
    pub fn is_copy_of(&self, other: &Map) -> bool {
        match (&self.0, &other.0) {
            (Some(left), Some(right)) => {
                Arc::ptr_eq(left, right) || self.source().is_some_and(|text| Some(text) == other.source())
            }
            (left, right) => left.is_none() && right.is_none(),
        }
    }

    pub fn len(&self) -> usize {
        self.list().len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|node| node.source.is_none() && node.members().list().is_empty())
    }

    #[inline]
    pub fn get(&self, key: &(impl AsRef<str> + ?Sized)) -> Option<&Value> {
        self.get_key_value(key.as_ref()).map(|(_, value)| value)
    }

    pub fn get_key_value(&self, key: &str) -> Option<(&String, &Value)> {
        let members = self.0.as_ref()?.members();
        let (key, value) = &members.list()[members.position(key)?];
        Some((key, value))
    }

    pub fn contains_key(&self, key: &(impl AsRef<str> + ?Sized)) -> bool {
        self.position(key.as_ref()).is_some()
    }

    pub fn get_mut(&mut self, key: &(impl AsRef<str> + ?Sized)) -> Option<&mut Value> {
        let position = self.position(key.as_ref())?;
        Some(&mut self.members_mut().list_mut()[position].1)
    }

    /// Replaces a member in place, or appends it.
    pub fn insert(&mut self, key: String, value: Value) -> Option<Value> {
        self.set(key, value)
    }

    /// Like [`Map::insert`], without allocating a borrowed field name.
    pub fn set(&mut self, key: impl AsRef<str> + Into<String>, value: Value) -> Option<Value> {
        self.insert_name(Name::new(key), value)
    }

    pub(crate) fn insert_name(&mut self, name: Name, value: Value) -> Option<Value> {
        self.members_mut().insert(name, value)
    }

    pub fn entry<K: AsRef<str> + Into<String>>(&mut self, key: K) -> Entry<'_, K> {
        Entry { map: self, key }
    }

    /// Removes a member in constant time. The last member takes its place.
    pub fn remove(&mut self, key: &(impl AsRef<str> + ?Sized)) -> Option<Value> {
        let position = self.position(key.as_ref())?;
        Some(self.members_mut().swap_remove(position))
    }

    /// Removes a member and keeps the order of the others.
    pub fn shift_remove(&mut self, key: &(impl AsRef<str> + ?Sized)) -> Option<Value> {
        let position = self.position(key.as_ref())?;
        Some(self.members_mut().shift_remove(position))
    }

    pub fn retain(&mut self, keep: impl FnMut(&String, &mut Value) -> bool) {
        if !self.is_empty() {
            self.members_mut().retain(keep);
        }
    }

    pub fn clear(&mut self) {
        self.0 = None;
    }

    /// Sorts the members by the rank of their keys. Members of equal rank keep their order.
    pub fn sort_by_key<K: Ord>(&mut self, rank: impl Fn(&str) -> K) {
        if !self.keys().is_sorted_by_key(|key| rank(key)) {
            self.members_mut().sort_by_key(rank);
        }
    }

    #[inline]
    pub fn iter(&self) -> Iter<'_> {
        self.list().iter().map(|(key, value)| (&**key, value))
    }

    pub fn iter_mut(&mut self) -> IterMut<'_> {
        let list = if self.is_empty() { &mut [] } else { self.members_mut().list_mut() };
        list.iter_mut().map(|(key, value)| (&**key, value))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &String> + ExactSizeIterator + Clone {
        self.list().iter().map(|(key, _)| &**key)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Value> + ExactSizeIterator + Clone {
        self.list().iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub fn into_values(self) -> impl Iterator<Item = Value> {
        self.into_iter().map(|(_, value)| value)
    }
}

/// A member that may be absent.
pub struct Entry<'m, K> {
    map: &'m mut Map,
    key: K,
}

impl<'m, K: AsRef<str> + Into<String>> Entry<'m, K> {
    pub fn or_insert(self, value: Value) -> &'m mut Value {
        self.or_insert_with(|| value)
    }

    pub fn or_insert_with(self, default: impl FnOnce() -> Value) -> &'m mut Value {
        let members = self.map.members_mut();
        let position =
            members.position(self.key.as_ref()).unwrap_or_else(|| members.push(Name::new(self.key), default()));
        &mut members.list_mut()[position].1
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Map) -> bool {
        if self.is_copy_of(other) {
            return true;
        }
        // Two versions of an object usually have their members in the same order.
        let is_in_other = |((key, value), (other_key, other_value)): (&Member, &Member)| {
            if **key == **other_key { value == other_value } else { other.get(&**key) == Some(value) }
        };
        self.len() == other.len() && self.list().iter().zip(other.list()).all(is_in_other)
    }
}

impl Eq for Map {}

impl Hash for Map {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let mut members: Vec<_> = self.iter().collect();
        members.sort_unstable_by_key(|(key, _)| *key);
        members.hash(state);
    }
}

impl Extend<(String, Value)> for Map {
    fn extend<I: IntoIterator<Item = (String, Value)>>(&mut self, members: I) {
        for (key, value) in members {
            self.insert(key, value);
        }
    }
}

impl FromIterator<(String, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (String, Value)>>(members: I) -> Map {
        Map::from_names(members.into_iter().map(|(key, value)| (Name::new(key), value)))
    }
}

impl IntoIterator for Map {
    type Item = (String, Value);
    type IntoIter = std::iter::Map<std::vec::IntoIter<Member>, fn(Member) -> (String, Value)>;

    fn into_iter(mut self) -> Self::IntoIter {
        let empty = Members::with_capacity(0);
        let members = if self.is_empty() { empty } else { std::mem::replace(self.members_mut(), empty) };
        members.into_list().into_iter().map(|(key, value)| (key.into(), value))
    }
}

impl<'m> IntoIterator for &'m Map {
    type Item = (&'m String, &'m Value);
    type IntoIter = Iter<'m>;

    #[inline]
    fn into_iter(self) -> Iter<'m> {
        self.iter()
    }
}

impl<'m> IntoIterator for &'m mut Map {
    type Item = (&'m String, &'m mut Value);
    type IntoIter = IterMut<'m>;

    fn into_iter(self) -> IterMut<'m> {
        self.iter_mut()
    }
}
