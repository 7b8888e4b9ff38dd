//! The protobuf schema table. `data/protobuf.txt` maps each field number to its JSON name and type, for both decoding
//! and encoding.
//!
//! Source: the API's Go types. Their tags give the numbers, and pointer fields are the optional ones.

use std::collections::HashMap;
use std::sync::LazyLock;

const TABLE: &str = include_str!("../../../../data/protobuf.txt");
/// The section of the messages that all groups share.
const COMMON: &str = "meta";

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Type {
    String,
    Bytes,
    Int,
    Bool,
    Double,
    Time {
        micro: bool,
    },
    Duration,
    Quantity,
    IntOrString,
    Raw,
    Strings,
    /// The index of another message.
    Message(usize),
    /// The index of a union message, whose JSON form is one of its fields: `schema`, `list` or `allows`.
    Choice(usize),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Shape {
    One,
    List,
    Map,
    /// The fields belong to the outer message.
    Inline,
}

/// How a field's zero value relates to absence.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Zero {
    /// It may be absent, and zero is a value.
    Value,
    /// Zero means absent, but the field is still written on the wire.
    Absence,
    /// Always present, in JSON too.
    Always,
}

#[derive(Debug)]
pub struct Field {
    pub number: u64,
    pub name: &'static str,
    pub shape: Shape,
    pub field_type: Type,
    pub zero: Zero,
}

impl Field {
    /// Whether Go writes the field even when it is unset. Optional fields and lists are omitted.
    pub fn is_always_written(&self) -> bool {
        self.shape == Shape::One && self.zero != Zero::Value && !matches!(self.field_type, Type::Bytes | Type::Strings)
    }
}

/// The fields of a message, in order of their numbers.
#[derive(Debug, Default)]
pub struct Message {
    pub fields: Vec<Field>,
}

impl Message {
    pub fn numbered(&self, number: u64) -> Option<&Field> {
        self.fields.binary_search_by_key(&number, |field| field.number).ok().map(|index| &self.fields[index])
    }

    /// The field with this JSON name, including fields of inlined messages.
    pub fn named(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find_map(|field| match (field.shape, field.field_type) {
            (Shape::Inline, Type::Message(inner)) => message(inner).named(name),
            _ => (field.name == name).then_some(field),
        })
    }
}

#[derive(Default)]
struct Tables {
    messages: Vec<Message>,
    /// By `section:Name`.
    index: HashMap<String, usize>,
}

static TABLES: LazyLock<Tables> = LazyLock::new(load);

/// The message that a [`Type`] names.
pub fn message(index: usize) -> &'static Message {
    &TABLES.messages[index]
}

/// The message of a kind or its list, if it has one.
pub fn of_kind(api_version: &str, kind: &str) -> Option<&'static Message> {
    TABLES.index.get(&format!("{api_version}:{kind}")).map(|index| message(*index))
}

/// A message that all groups share, such as Status, request options or metadata.
pub fn common(kind: &str) -> Option<&'static Message> {
    of_kind(COMMON, kind)
}

fn load() -> Tables {
    let mut tables = Tables::default();
    let mut rows = Vec::new();
    let mut section = "";
    for line in TABLE.lines().filter(|line| !line.starts_with('#')) {
        match (line.strip_prefix('@'), line.split_once(' ')) {
            (Some(name), _) => section = name,
            (None, parts) => {
                let (name, fields) = parts.unwrap_or((line, ""));
                tables.index.insert(format!("{section}:{name}"), rows.len());
                rows.push((section, fields));
            }
        }
    }

    tables.messages = rows.iter().map(|(section, fields)| message_row(section, fields, &tables.index)).collect();
    add_lists(&mut tables);
    tables
}

/// Adds a list message for each kind. They all have the same layout.
fn add_lists(tables: &mut Tables) {
    let common = |name: &str| tables.index.get(&format!("{COMMON}:{name}")).copied();
    let (Some(list_meta), Some(metadata)) = (common("ListMeta"), common("ObjectMeta")) else { return };

    // The table is still being built, so lookups by name are not allowed here.
    let is_object = |index: usize| {
        tables.messages[index].numbered(1).is_some_and(|field| field.field_type == Type::Message(metadata))
    };
    let kinds: Vec<(String, usize)> = tables
        .index
        .iter()
        .filter(|(_, index)| is_object(**index))
        .map(|(name, index)| (format!("{name}List"), *index))
        .collect();

    for (name, item) in kinds {
        let field = |number, name, shape, field_type| Field { number, name, shape, field_type, zero: Zero::Absence };
        let fields = vec![
            field(1, "metadata", Shape::One, Type::Message(list_meta)),
            field(2, "items", Shape::List, Type::Message(item)),
        ];
        tables.index.insert(name, tables.messages.len());
        tables.messages.push(Message { fields });
    }
}

fn message_row(section: &str, fields: &'static str, index: &HashMap<String, usize>) -> Message {
    let field = |text: &'static str| {
        let (name, rest) = text.split_once('=')?;
        let (number, field_type) = rest.split_once(':')?;
        let (field_type, zero) = match field_type.as_bytes().last()? {
            b'!' => (&field_type[..field_type.len() - 1], Zero::Value),
            b'+' => (&field_type[..field_type.len() - 1], Zero::Always),
            _ => (field_type, Zero::Absence),
        };
        let (field_type, shape) = match field_type.as_bytes().first()? {
            b'[' => (field_type.trim_matches(['[', ']']), Shape::List),
            b'{' => (field_type.trim_matches(['{', '}']), Shape::Map),
            b'^' => (&field_type[1..], Shape::Inline),
            _ => (field_type, Shape::One),
        };
        Some(Field {
            number: number.parse().ok()?,
            name,
            shape,
            field_type: type_named(section, field_type, index)?,
            zero,
        })
    };

    let mut fields: Vec<Field> = fields.split_whitespace().filter_map(field).collect();
    fields.sort_by_key(|field| field.number);
    Message { fields }
}

fn type_named(section: &str, name: &str, index: &HashMap<String, usize>) -> Option<Type> {
    Some(match name {
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "int" => Type::Int,
        "bool" => Type::Bool,
        "double" => Type::Double,
        "time" => Type::Time { micro: false },
        "microtime" => Type::Time { micro: true },
        "duration" => Type::Duration,
        "quantity" => Type::Quantity,
        "intorstring" => Type::IntOrString,
        "raw" => Type::Raw,
        "strings" => Type::Strings,
        message => {
            let name = message.trim_start_matches('?');
            let qualified_name = if name.contains(':') { name.to_string() } else { format!("{section}:{name}") };
            let message_index = *index.get(&qualified_name)?;
            if name == message { Type::Message(message_index) } else { Type::Choice(message_index) }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_read() {
        let fields = |line: &str| line.split_whitespace().count() - 1;
        let rows: Vec<&str> = TABLE.lines().filter(|l| !l.starts_with(['#', '@'])).collect();
        let expected: usize = rows.iter().map(|row| fields(row)).sum();
        let found = TABLES.messages[..rows.len()].iter().map(|message| message.fields.len()).sum::<usize>();

        assert_eq!(found, expected);
    }

    #[test]
    fn fields_are_found_by_name_and_by_number() {
        let volume = of_kind("v1", "Volume").unwrap();
        let source = message(match volume.numbered(2).unwrap().field_type {
            Type::Message(source) => source,
            other => panic!("{other:?}"),
        });

        assert!(std::ptr::eq(volume.named("emptyDir").unwrap(), source.numbered(2).unwrap()));
        assert!(volume.named("").is_none() && volume.numbered(9).is_none());

        let list = of_kind("apps/v1", "DeploymentList").unwrap();
        assert_eq!(list.named("items").map(|field| (field.number, field.shape)), Some((2, Shape::List)));
        assert!(of_kind("example.com/v1", "Status").is_none() && common("Status").is_some());
    }
}
