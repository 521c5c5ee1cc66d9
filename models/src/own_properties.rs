//! The place for properties of your own. `check` judges each of them in every model, and in a cluster from
//! the command line. The built-in properties are in `properties.rs`.

use crate::model::ClusterModel;
#[allow(unused_imports, reason = "your properties may need them")]
use crate::model::{State, in_flight, replica_state};

/// Stateright's property, for our model.
pub type Property = stateright::Property<ClusterModel>;

/// Returns your properties. Each has a name, and a condition on the model and on one whole
/// [`State`]: the actors, their timers, and the messages in flight.
///
/// - `Property::always` must hold in every state.
/// - `Property::eventually` must hold in the end, in whichever state the faults stop.
/// - `Property::sometimes` must hold in at least one state of each model that you search.
///
/// `docs/learn/stateright.md#add-a-property-of-your-own` has an example.
// ANCHOR: own_properties
pub fn all() -> Vec<Property> {
    vec![
        // Add your properties here.
    ]
}
// ANCHOR_END: own_properties
