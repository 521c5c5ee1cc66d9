//! Passes what one session of a server has learnt about the cluster on to the others.

use crate::client::{KnownConfiguration, Session};
use chinwag_proto::{causal::ReplicaId, membership::Timeline};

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
    /// The replica that has served the latest request.
    last_replica: Option<ReplicaId>,
}

impl SharedKnowledge {
    /// Tells a new session which timeline to expect. It switches to another timeline only if it finds no
    /// quorum in this one.
    pub fn suggest_timeline(&self, session: &mut Session) {
        if let Some(timeline) = self.last_timeline {
            session.guard.expect(timeline);
        }
    }

    /// Notes the replica that a session has used for its request.
    pub fn note_replica(&mut self, session: &Session) {
        let Session { replicas, .. } = session;
        if let Some(replica) = replicas.last_used() {
            self.last_replica = replicas.directory().id_of(replica);
        }
    }

    /// Lets the session of a watch prefer the replica of the latest request.
    ///
    /// The client merges the tokens of its watch with those of its requests. If these came from both sides of
    /// a partition, no replica could serve it.
    pub fn suggest_replica(&self, session: &mut Session) {
        if let Some(replica) = self.last_replica {
            session.prefer(replica);
        }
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
