//! Values that are stored as JSON.

use crate::Datum;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use std::borrow::Cow;

/// A value that is stored and sent as JSON.
///
/// Stored data have no field names, which some types need: [`serde_json::Value`], and types with the serde
/// attributes `untagged`, `flatten` or `skip`. This wrapper makes them usable in updates, queries, answers
/// and values. A change of the wrapped type needs no new version of the service, if the new type reads the
/// old JSON. It takes more bytes than the type itself.
///
/// ```
/// use chinwag::{AppliedUpdate, Service, data::Json};
/// use serde::{Deserialize, Serialize};
/// use serde_json::{Value, json};
///
/// /// The average of all measurements.
/// #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
/// struct Average { sum: f64, count: u32 }
///
/// impl Service for Average {
///     type Op = u32;
///     type Query = ();
///     type Answer = Json<Value>;
///
///     fn apply(&mut self, update: AppliedUpdate<'_, u32>) {
///         self.sum += f64::from(*update.op);
///         self.count += 1;
///     }
///
///     fn answer(&self, (): &()) -> Json<Value> {
///         Json(json!({ "average": self.sum / f64::from(self.count), "count": self.count }))
///     }
/// }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Json<T>(pub T);

impl<T: Datum> Serialize for Json<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return self.0.serialize(serializer);
        }
        serializer.serialize_str(&serde_json::to_string(&self.0).map_err(ser::Error::custom)?)
    }
}

impl<'de, T: Datum> Deserialize<'de> for Json<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return T::deserialize(deserializer).map(Self);
        }
        let text = <Cow<'de, str>>::deserialize(deserializer)?;
        serde_json::from_str(&text).map(Self).map_err(de::Error::custom)
    }
}
