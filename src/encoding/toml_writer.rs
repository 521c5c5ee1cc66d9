//! Writes the small TOML files of the runtime. The crate `toml` reads them.
//!
//! The writer of that crate would be one more dependency for every user. This one supports only structs of
//! text, integers, booleans and lists, and lists of such structs at the top level.

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{MapAccess, Visitor},
};
use serde_json::Value;
use std::fmt;

/// Returns a struct as TOML, with its fields in the order of their declaration.
pub(crate) fn to_toml(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("text and numbers can be written");
    let table: Table = serde_json::from_str(&json).expect("the value is a struct");
    let mut text = table.lines();
    for (key, field) in &table.0 {
        let Field::Tables(tables) = field else { continue };
        for table in tables {
            let gap = if text.is_empty() { "" } else { "\n" };
            text += &format!("{gap}[[{key}]]\n{}", table.lines());
        }
    }
    text
}

/// Returns a key with a list of texts, each on its own line.
pub(crate) fn list_of_lines(key: &str, lines: &[String]) -> String {
    let lines = lines.iter().map(|line| format!("    {},\n", inline(&line.as_str().into())));
    format!("{key} = [\n{}]\n", lines.collect::<String>())
}

/// The fields of a struct in their order, which [`Value`] does not keep.
struct Table(Vec<(String, Field)>);

#[derive(Deserialize)]
#[serde(untagged)]
enum Field {
    Tables(Vec<Table>),
    Inline(Value),
}

impl Table {
    fn lines(&self) -> String {
        let lines = self.0.iter().filter_map(|(key, field)| match field {
            Field::Tables(tables) => tables.is_empty().then(|| format!("{key} = []\n")),
            Field::Inline(Value::Null) => None,
            Field::Inline(value) => Some(format!("{key} = {}\n", inline(value))),
        });
        lines.collect()
    }
}

fn inline(value: &Value) -> String {
    let has_no_literal = |c: char| c == '\'' || c.is_ascii_control();
    match value {
        Value::String(text) if text.contains(['"', '\\']) && !text.contains(has_no_literal) => {
            format!("'{text}'")
        }
        // TOML has the escapes that JSON writes, but needs one more for DEL.
        Value::String(_) => value.to_string().replace('\x7f', "\\u007F"),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(all) => format!("[{}]", all.iter().map(inline).collect::<Vec<_>>().join(", ")),
        Value::Null | Value::Object(_) => unreachable!("no file of the runtime has such a field"),
    }
}

impl<'de> Deserialize<'de> for Table {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Table {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a struct")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[derive(Serialize)]
    struct Entry {
        primary: bool,
        name: Option<&'static str>,
        holds: Vec<u64>,
    }

    #[test]
    fn text_equals_that_of_the_toml_crate() {
        let entries = [
            Entry { primary: true, name: None, holds: vec![] },
            Entry { primary: false, name: Some("Zoë's"), holds: vec![1, 1 << 60] },
            Entry { primary: false, name: Some("a \"b\" \\"), holds: vec![0] },
        ];
        let ring = BTreeMap::from([("keys", &entries), ("named", &entries)]);

        assert_eq!(to_toml(&entries[1]), toml::to_string(&entries[1]).unwrap());
        assert_eq!(to_toml(&ring), toml::to_string(&ring).unwrap());
    }

    #[test]
    fn every_character_is_read_back() {
        let table = BTreeMap::from([("name".to_owned(), ('\0'..='ÿ').collect::<String>())]);

        let read: BTreeMap<String, String> = toml::from_str(&to_toml(&table)).unwrap();

        assert_eq!(read, table);
    }
}
