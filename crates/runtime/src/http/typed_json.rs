//! Lets the data of the store pass JSON with their own types. Other erased data take a dynamic call for each
//! field, which makes the JSON of a short request twice as expensive.

use crate::http::store::downcast_store;
use chinwag_node::protocol::ServiceVTable;
use chinwag_service::{
    dynamic::erased::{Erased, Part},
    store::Store,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An erased operation, query or answer. It has the same JSON as its content, and no binary encoding.
#[derive(Clone, Debug, PartialEq)]
pub struct Typed<E>(pub E);

impl<P: Part> Serialize for Typed<Erased<P>> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match downcast_store(&self.0) {
            Some(data) => data.serialize(serializer),
            None => self.0.serialize(serializer),
        }
    }
}

/// Needs [`ServiceVTable::scope`], as the content does.
impl<'de, P: Part> Deserialize<'de> for Typed<Erased<P>> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let data = if ServiceVTable::current().is::<Store>() {
            Erased::new::<Store>(P::Of::<Store>::deserialize(deserializer)?)
        } else {
            Erased::deserialize(deserializer)?
        };
        Ok(Self(data))
    }
}
