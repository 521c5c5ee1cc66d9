//! What the models must know about a service, in addition to what a server does. `script.rs` has the words
//! that all services share.

use crate::{invariants::Invariant, model::ClusterModel};
use chinwag_proto::service::{Hashable, Request};
use stateright::Property;

/// A service that can be checked, explored and spawned. `models/check/examples/add_wins.rs` implements it.
pub trait Checked: Hashable {
    /// The requests of a script, for the help and for error messages, such as ``"`add:N` and `read`"``.
    const REQUESTS: &str;

    /// The script of each client, unless the command line gives others.
    const CLIENTS: &[&str];

    /// Parses one word of a script, without its suffix such as `@rm1`. Returns `None` if it is no request.
    fn request(word: &str) -> Option<Request<Self>>;

    /// Returns the statements that must hold for any two actors, at any time.
    fn invariants() -> Vec<Invariant<Self>> {
        Vec::new()
    }

    /// Returns the statements about a whole [`State`](crate::model::State).
    ///
    /// - `Property::eventually` must hold in the end, in whichever state the faults stop.
    /// - `Property::sometimes` must hold in at least one state.
    /// - `Property::always` must hold in every state. It needs the plain form, which is far slower.
    fn properties() -> Vec<Property<ClusterModel<Self>>> {
        Vec::new()
    }
}
