//! Passes what one session of a server has learnt about the cluster on to the others.

use crate::client::{Issuer, KnownConfiguration, Session};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::Timeline,
};
use std::collections::BTreeMap;

/// The cluster configuration and the timelines, as far as any session of a server has learnt them.
///
/// With it, new and idle sessions find the cluster after all members that they know have left, and do not
/// follow a replica that was restored by mistake.
#[derive(Default)]
pub struct SharedKnowledge {
    /// The newest cluster configuration.
    configuration: Option<KnownConfiguration>,
    /// The most recently used timeline.
    last_timeline: Option<Timeline>,
    /// The latest timeline that the members have refused to follow.
    refused_timeline: Option<Timeline>,
    /// The merged timestamps of the tokens that clients have got, by the replica that has served the request.
    issued: BTreeMap<ReplicaId, Timestamp>,
    /// The cluster and the timeline to which `issued` belongs.
    issuer: Option<Issuer>,
}

impl SharedKnowledge {
    /// Tells a new session which timeline to expect. It switches to another timeline only if it finds no
    /// quorum in this one.
    pub fn suggest_timeline(&self, session: &mut Session) {
        if let Some(timeline) = self.last_timeline {
            session.guard.expect(timeline);
        }
    }

    /// Notes that a client gets the token of this session, which may tie it to the session's replica.
    pub fn note_token(&mut self, session: &Session) {
        let Some(replica) = session.last_replica() else { return };
        if !session.has_genuine_token() {
            return;
        }

        if self.issuer != session.verifier.issuer() {
            self.issuer = session.verifier.issuer();
            self.issued.clear();
        }
        self.issued.entry(replica).or_insert_with(|| session.seen().clone()).merge(session.seen());
    }

    /// Returns the updates that clients have seen at each replica.
    pub(super) fn issued(&self) -> &BTreeMap<ReplicaId, Timestamp> {
        &self.issued
    }

    /// Notes the timeline that a session uses, and exchanges the latest refused timeline with it.
    ///
    /// A session switches to a refused timeline only if more than half of the members' addresses answer from
    /// other timelines.
    pub fn exchange_timelines(&mut self, session: &mut Session) {
        if let Some(issuer) = session.verifier.issuer() {
            self.last_timeline = Some(issuer.timeline);
        }
        self.refused_timeline = session.guard.merge_refused(self.refused_timeline);
    }

    /// Exchanges the cluster configuration with a session, so that both have the newer one.
    pub fn exchange_configuration(&mut self, session: &mut Session) {
        if let Some(known) = session.known_configuration() {
            known.share(&mut self.configuration);
        }
        if let Some(newest) = &self.configuration {
            session.replicas.adopt_configuration(newest);
        }
    }
}
