//! How far each client of a model has come in its script. `causality.rs` works out what it has seen.

use crate::{
    Checked, Transcript,
    model::{ClusterModel, State},
    script,
    transcript::Repeats,
};
use chinwag_proto::{
    actor::{ActorState, ClientState, Line, Role},
    causal::{ClientId, RequestId, Serial},
    service::Service,
};
use stateright::actor::Id;

/// A client in one state of a model.
pub(crate) struct Client<'a, S: Service = Transcript> {
    pub id: ClientId,
    /// The identifier of its first request.
    pub first: RequestId,
    pub script: &'a [Line<S>],
    pub state: &'a ClientState<S>,
    repeats: Repeats,
}

/// Returns each client.
pub(crate) fn clients<'a, S: Checked>(
    model: &'a ClusterModel<S>,
    state: &'a State<S>,
) -> impl Iterator<Item = Client<'a, S>> {
    let actors = model.system.actors.iter().zip(&state.actor_states);
    actors.filter_map(|(actor, state)| match (&actor.role, &**state) {
        (Role::Client { front_end, script, .. }, ActorState::Client(state)) => {
            let first = model.cluster.first_request(front_end.id);
            Some(Client { id: front_end.id, first, script, state, repeats: model.repeats })
        }
        _ => None,
    })
}

/// Returns whether each client has finished its script.
pub(crate) fn all_are_done<S: Checked>(model: &ClusterModel<S>, state: &State<S>) -> bool {
    clients(model, state).all(|client| client.is_done())
}

/// Returns the client with this address, or `None` for a replica.
pub(crate) fn at<'a, S: Checked>(
    model: &'a ClusterModel<S>,
    state: &'a State<S>,
    address: Id,
) -> Option<Client<'a, S>> {
    clients(model, state).nth(usize::from(address).checked_sub(model.cluster.replicas.into())?)
}

impl<S: Service> Client<'_, S> {
    /// Returns the identifier that the request with this number has in the client's present incarnation.
    pub fn request(&self, number: u64) -> RequestId {
        let incarnation = self.first.serial.incarnation + u128::from(self.state.restarts);
        RequestId { client: self.id, serial: Serial { incarnation, number } }
    }

    /// Returns whether the client has sent this request, and still waits for its response.
    pub fn awaits(&self, id: RequestId) -> bool {
        let number = id.serial.number;
        id == self.request(number) && self.state.front_end.in_flight.contains_key(&number)
    }

    /// Returns whether the client has finished its script.
    pub fn is_done(&self) -> bool {
        let ClientState { front_end, answers, next_line, .. } = self.state;
        let reads = self.script.iter().filter(|line| script::is_read(line));

        *next_line == self.script.len()
            && answers.len() >= reads.count()
            && front_end.outbox.is_empty()
            && front_end.in_flight.is_empty()
    }

    /// Returns the index of the line `listen`, if the script has one.
    pub fn listen(&self) -> Option<usize> {
        self.script.iter().position(|line| matches!(line, Line::Listen))
    }

    /// Returns whether another client's message has arrived. A script that ends with `listen` does not show
    /// this, so it counts as having arrived there.
    pub fn has_been_told(&self) -> bool {
        let next_line = self.state.next_line;
        self.listen().is_some_and(|index| next_line > index + 1 || next_line == self.script.len())
    }
}

impl Client<'_> {
    /// Returns the number under which values list the update in this line of the script, if it has one.
    pub fn listed(&self, line: usize) -> Option<u8> {
        let op = script::written(&self.script[line])?;
        Some(self.repeats.listed(script::request_id(self.first, self.script, line), *op))
    }

    /// Returns the updates that the client has made, and for which its front end no longer waits.
    pub fn finished_updates(&self) -> Vec<u8> {
        let ClientState { front_end, next_line, .. } = self.state;
        let in_flight = front_end.in_flight.values().map(|sent| &sent.request);
        let open: Vec<_> = in_flight.chain(&front_end.outbox).collect();

        let mut finished = Vec::new();
        for (index, line) in self.script[..*next_line].iter().enumerate() {
            if let Line::Send { request, .. } = line
                && !open.contains(&request)
            {
                finished.extend(self.listed(index));
            }
        }
        finished
    }
}
