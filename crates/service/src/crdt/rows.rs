//! A serde adapter that writes a table as a list of pairs in JSON, because the key of a JSON object cannot be
//! a tuple. Binary formats use the table's own encoding.

use chinwag_proto::{
    service::Datum,
    storage::{Key, Table},
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub fn serialize<K: Key + Datum, V: Datum, S: Serializer>(
    table: &Table<K, V>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if serializer.is_human_readable() {
        return serializer.collect_seq(table.iter());
    }
    table.serialize(serializer)
}

pub fn deserialize<'de, K: Key + Datum, V: Datum, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Table<K, V>, D::Error> {
    if deserializer.is_human_readable() {
        return Vec::deserialize(deserializer).map(Table::from_iter);
    }
    Table::deserialize(deserializer)
}
