//! Tests how a session discovers members, and when it follows a restore into a new timeline. The fake cluster
//! answers immediately, and no timer fires unless a test says so.

use super::*;
use crate::{
    protocol::ErasedAnswer,
    replica::fixtures::{COUNTER, add, total},
    wire::{Conflict, Description, LinkError, LostPeer},
};
use chinwag_proto::membership::{Configuration, Member, MemberEpoch, MemberState};
use std::{assert_matches, collections::BTreeMap};

/// A fake cluster whose replicas are identified by their ports.
struct Cluster {
    configuration: Configuration,
    timeline: u64,
    /// The port of a replica that was restored by mistake, while the others keep running in the old timeline.
    stray: Option<u16>,
    /// The conflicts that each status reports.
    conflicts: Vec<(ReplicaId, Conflict)>,
    /// The lost peers that each status reports.
    lost: Vec<LostPeer>,
    /// The running replicas by the ports at which the session reaches them.
    running: BTreeMap<u16, MemberName>,
    now: Duration,
    /// The port and the kind of each message so far.
    received: Vec<(u16, &'static str)>,
}

const READ_REPLICA: MemberName = MemberName { id: ReplicaId::READ_REPLICA, generation: 0 };

impl Cluster {
    fn founded_at(ports: &[u16]) -> Self {
        let configuration = Configuration {
            entries: Vec::new(),
            ..Configuration::founding(Membership::new(1), &[])
        };
        let mut cluster = Self {
            configuration,
            timeline: 0,
            stray: None,
            conflicts: Vec::new(),
            lost: Vec::new(),
            running: BTreeMap::new(),
            now: START,
            received: Vec::new(),
        };

        for port in ports {
            cluster.join(*port);
        }
        cluster.configuration.epoch = 0;
        cluster
    }

    fn join(&mut self, port: u16) {
        let entries = &mut self.configuration.entries;
        let free = entries.iter().position(|member| member.state == MemberState::Free);
        let generation = free.map_or(0, |free| entries.remove(free).generation + 1);
        let at = free.unwrap_or(entries.len());

        let address = address(port).to_string();
        let state = MemberState::Active;
        entries.insert(
            at,
            Member {
                generation,
                state,
                address,
                directory: 0,
                start: 0,
                period: 0,
                previous_period: 0,
                key: None,
            },
        );

        self.configuration.epoch += 1;
        self.running.insert(port, MemberName { id: ReplicaId(at.try_into().unwrap()), generation });
    }

    /// Removes a member from the configuration, but keeps it running.
    fn leave(&mut self, port: u16) {
        self.configuration.entries[self.running[&port].id.index()].state = MemberState::Free;
        self.configuration.epoch += 1;
    }

    fn leave_and_stop(&mut self, port: u16) {
        self.leave(port);
        self.running.remove(&port);
    }

    /// Runs an operation as far as it gets without a timer.
    fn run(&mut self, session: &mut Session, operation: Operation) -> Outcome {
        self.received.clear();
        session.submit(self.now, operation).unwrap();
        self.exchange(session)
    }

    /// Runs an operation to its end, with all timers.
    fn finish(&mut self, session: &mut Session, operation: Operation) -> Outcome {
        let mut outcome = self.run(session, operation);
        while outcome.is_none() {
            self.received.clear();
            outcome = self.after_timeout(session);
        }
        outcome
    }

    fn after_timeout(&mut self, session: &mut Session) -> Outcome {
        self.now += session.setup.retry_after;
        session.handle_timeout(self.now);
        self.exchange(session)
    }

    /// Answers the session's messages until it sends no more, and returns the next result, if any.
    fn exchange(&mut self, session: &mut Session) -> Outcome {
        while let Some(Transmit { to, bytes }) = session.poll_transmit() {
            let name = self.running.get(&to.port()).copied();
            let (kind, reply) =
                self.reply(name.unwrap_or(READ_REPLICA), session.setup.codec, &bytes);
            self.received.push((to.port(), kind));
            assert!(self.received.len() < 100, "{:?}", self.received);

            if let Some(reply) = reply
                && name.is_some()
            {
                session.handle_message(self.now, Some(to.into()), &reply);
            }
        }

        session.poll_completion().map(|completion| completion.result)
    }

    /// Returns the kind of a request, and the reply that the replica `name` gives to it.
    fn reply(
        &self,
        name: MemberName,
        codec: Codec,
        bytes: &[u8],
    ) -> (&'static str, Option<Vec<u8>>) {
        let is_stray = self.stray.is_some_and(|port| self.running[&port] == name);
        let timeline = super::timeline_at(if is_stray { RESTORED } else { self.timeline });
        let mut configuration = self.configuration.clone();
        configuration.timelines.current = timeline;

        if description::is_request(bytes) {
            let description = Description {
                replica: name.id,
                settings: String::new(),
                configuration,
                unconfirmed: Vec::new(),
                is_leaving: false,
                replica_ts: Timestamp::zero(1),
                heard: Vec::new(),
                cluster: None,
                is_outvoted: false,
                read_replicas: Vec::new(),
                awaits_data: false,
                is_damaged: false,
            };
            return ("configuration", Some(description::reply(&description)));
        }

        let ts = Timestamp::zero(1);
        let (kind, packet) = match codec.decode(bytes).unwrap().1 {
            Packet::StatusRequest { round, .. } => {
                ("status", Packet::Status(round, self.status().into()))
            }
            Packet::Message(Message::Query { id, .. }) => {
                let answer = ErasedAnswer::new::<Counter>(name.id.0.into());
                ("query", Packet::Message(Message::QueryReply { id, ts, answer }))
            }
            Packet::Message(Message::Update(Update { id, .. })) => {
                let reply = if self.configuration.name_of(name.id) == Some(name) {
                    Message::UpdateReply { id, ts, decided: None }
                } else {
                    Message::Refused { id, reason: Refusal::ReadOnly }
                };
                ("update", Packet::Message(reply))
            }
            _ => return ("poll", None),
        };

        let member_epoch =
            MemberEpoch { timeline, epoch: self.configuration.epoch, generation: name.generation };
        let codec = Codec { secret: Some(secret()), timeline, member_epoch, ..codec };
        (kind, codec.encode(Sender::Replica(name.id), &packet).ok())
    }

    fn status(&self) -> Status {
        Status {
            lag: vec![0; self.configuration.entries.len()],
            conflicts: self.conflicts.clone(),
            lost: self.lost.clone(),
            ..empty_status()
        }
    }

    fn receivers_of(&self, kind: &str) -> Vec<u16> {
        self.received.iter().filter(|(_, found)| *found == kind).map(|(port, _)| *port).collect()
    }
}

/// The result of an operation, or `None` while it is still open.
type Outcome = Option<Result<Output, ClientError>>;

/// Returns the timeline of the replicas that a session uses, once one has answered.
fn timeline_of(session: &Session) -> Option<Timeline> {
    session.verifier.issuer().map(|issuer| issuer.timeline)
}

/// Returns a session whose config file lists members and read replicas at these ports.
fn configured(replicas: &[u16], read_replicas: &[u16]) -> Session {
    let members = Membership::new(replicas.len().try_into().unwrap());
    let codec = Codec::new(ClusterId(7), members, COUNTER);
    let replicas = replicas.iter().chain(read_replicas).map(|port| Some(address(*port))).collect();
    let setup = ClientSetup { codec, replicas, begins_at_nearest: true, ..setup(None) };
    Session::new(setup, members.zero())
}

/// Returns the name and the port of each known replica, for example `rm0 1`.
fn known(session: &Session) -> Vec<String> {
    let text =
        |one: &KnownReplica| format!("{} {}", one.name, one.address.replace("127.0.0.1:", ""));
    session.known_replicas().iter().map(text).collect()
}

/// Returns the number of the replica that has answered a query.
fn answering(outcome: Outcome) -> i128 {
    let Some(Ok(Output::Answer { answer, .. })) = outcome else { panic!("{outcome:?}") };
    answer.into_typed::<Counter>()
}

fn all_statuses() -> Operation {
    Operation::StatusOfAll { wait: TIMEOUT }
}

#[test]
fn founding_list_costs_no_further_message() {
    let mut cluster = Cluster::founded_at(&[1, 2, 3]);
    cluster.running.insert(4, READ_REPLICA);
    let mut session = configured(&[1, 2, 3], &[4]);

    cluster.run(&mut session, all_statuses()).unwrap().unwrap();

    cluster.received.sort_unstable();
    assert_eq!(cluster.received, [1, 2, 3, 4].map(|port| (port, "status")));
}

#[test]
fn any_seed_list_discovers_all_members() {
    for list in [&[1][..], &[3], &[2, 3, 1], &[9, 8, 2], &[1, 2, 3, 9], &[4]] {
        let mut cluster = Cluster::founded_at(&[1, 2, 3]);
        cluster.running.insert(4, READ_REPLICA);
        let mut session = configured(list, &[]);

        let outcome = cluster.run(&mut session, Operation::CatchUp(None, Scope::Cluster));

        assert_matches!(outcome, Some(Ok(_)), "{list:?}: {outcome:?}");
        assert_eq!(known(&session), ["rm0 1", "rm1 2", "rm2 3"], "{list:?}");
        assert_eq!(session.replicas.statuses().count(), 3, "{list:?}");
    }
}

#[test]
fn configured_addresses_stay_in_use_after_a_change() {
    let mut cluster = Cluster::founded_at(&[1, 2]);
    for port in [1, 2] {
        let name = cluster.running.remove(&port).unwrap();
        cluster.running.insert(port + 10, name);
    }
    let mut session = configured(&[11, 12], &[]);
    cluster.join(3);

    cluster.run(&mut session, all_statuses()).unwrap().unwrap();

    assert_eq!(known(&session), ["rm0 11", "rm1 12", "rm2 3"]);
}

#[test]
fn update_fails_over_from_a_leaving_member_at_once() {
    let mut cluster = Cluster::founded_at(&[1]);
    let mut session = configured(&[1], &[]);
    cluster.run(&mut session, Operation::Update(add(1))).unwrap().unwrap();
    cluster.join(2);
    cluster.leave(1);

    cluster.run(&mut session, Operation::Update(add(1))).unwrap().unwrap();

    assert_eq!(cluster.receivers_of("update").last(), Some(&2));
}

#[test]
fn poll_leaves_a_member_that_has_gone() {
    let mut cluster = Cluster::founded_at(&[1]);
    let mut session = configured(&[1], &[]);
    session.subscribe(&total(), Since::Session(session.token())).unwrap();
    assert!(cluster.run(&mut session, Operation::AwaitNotification).is_none());
    cluster.join(2);
    cluster.leave(1);

    cluster.run(&mut session, Operation::Query(total())).unwrap().unwrap();

    assert_eq!(cluster.receivers_of("poll"), [2]);
}

#[test]
fn configured_address_helps_after_all_known_members_left() {
    let mut cluster = Cluster::founded_at(&[1]);
    let mut session = configured(&[1], &[]);
    cluster.join(2);
    cluster.leave(1);
    cluster.run(&mut session, Operation::Update(add(1))).unwrap().unwrap();
    cluster.join(1);
    cluster.leave_and_stop(2);

    assert!(cluster.run(&mut session, Operation::Update(add(1))).is_none());
    cluster.after_timeout(&mut session).unwrap().unwrap();

    assert_eq!(known(&session), ["rm0.1 1"]);
}

#[test]
fn copy_at_a_former_member_keeps_the_outcome_unknown() {
    let mut cluster = Cluster::founded_at(&[1]);
    let mut session = configured(&[1], &[]);
    let update = session.submit(START, Operation::Update(add(1))).unwrap();
    transmits(&mut session);
    cluster.join(2);
    cluster.leave(1);
    cluster.running.insert(2, READ_REPLICA);
    cluster.run(&mut session, all_statuses()).unwrap().unwrap();

    session.cancel(START, update);

    assert_matches!(error(&mut session), ClientError::OutcomeUnknown { .. });
}

#[test]
fn route_uses_replica_id_not_seed_index() {
    for (list, only) in [(&[2, 1][..], 0), (&[1], 1)] {
        let mut cluster = Cluster::founded_at(&[1, 2]);
        let mut session = configured(list, &[]);
        session.set_route(Route::Only(ReplicaId(only)));

        let outcome = cluster.run(&mut session, Operation::Query(total()));

        assert_eq!(answering(outcome), i128::from(only), "{list:?}");
    }
}

#[test]
fn route_to_a_former_member_fails_at_once() {
    let mut cluster = Cluster::founded_at(&[1, 2]);
    let mut session = configured(&[2], &[]);
    cluster.leave_and_stop(1);
    cluster.run(&mut session, all_statuses()).unwrap().unwrap();
    session.set_route(Route::Only(ReplicaId(0)));

    let outcome = cluster.run(&mut session, Operation::Update(add(1)));

    assert_matches!(outcome, Some(Err(ClientError::NoSuchReplica(ReplicaId(0)))));
}

#[test]
fn route_stays_with_its_read_replica_after_a_join() {
    let mut cluster = Cluster::founded_at(&[1]);
    cluster.running.insert(4, READ_REPLICA);
    let mut session = configured(&[1], &[4]);
    session.set_route(Route::Only(ReplicaId(1)));
    cluster.run(&mut session, Operation::Query(total())).unwrap().unwrap();
    cluster.join(2);
    cluster.run(&mut session, Operation::Query(total())).unwrap().unwrap();

    let outcome = cluster.run(&mut session, Operation::Query(total()));

    assert_eq!(answering(outcome), i128::from(READ_REPLICA.id.0));
    assert_eq!(known(&session), ["rm0 1", "rm1 2", "rm2 4"]);
}

#[test]
fn restored_configuration_replaces_one_with_a_higher_epoch() {
    let mut cluster = Cluster::founded_at(&[1]);
    let mut session = configured(&[1], &[]);
    cluster.join(2);
    cluster.run(&mut session, all_statuses()).unwrap().unwrap();
    let mut restored = Cluster { timeline: RESTORED, ..Cluster::founded_at(&[3, 1]) };

    restored.finish(&mut session, all_statuses()).unwrap().unwrap();

    assert_eq!(known(&session), ["rm0 3", "rm1 1"]);
}

#[test]
fn session_leaves_its_timeline_only_without_a_quorum() {
    let mut cluster = Cluster::founded_at(&[1, 2, 3]);
    let mut session = configured(&[1, 2, 3], &[]);
    cluster.run(&mut session, all_statuses()).unwrap().unwrap();
    cluster.stray = Some(3);

    cluster.finish(&mut session, all_statuses());
    assert_eq!(timeline_of(&session), Some(Timeline::FIRST));

    cluster.running.retain(|port, _| *port == 3);
    cluster.finish(&mut session, all_statuses());
    assert_eq!(timeline_of(&session), Some(timeline_at(RESTORED)));
}

#[test]
fn outage_moves_no_session_to_a_refused_timeline() {
    let mut cluster = Cluster::founded_at(&[1, 2, 3]);
    let mut session = configured(&[1, 2, 3], &[]);
    cluster.run(&mut session, all_statuses()).unwrap().unwrap();
    cluster.stray = Some(3);
    cluster.conflicts.push((ReplicaId(2), Conflict::OtherTimeline));
    cluster.finish(&mut session, all_statuses());

    cluster.running.retain(|port, _| *port == 3);
    cluster.finish(&mut session, all_statuses());

    assert_eq!(timeline_of(&session), Some(Timeline::FIRST));
}

#[test]
fn session_ignores_restore_of_a_removed_member() {
    let mut cluster = Cluster::founded_at(&[1, 2, 3]);
    let mut session = configured(&[1, 2, 3], &[]);
    cluster.leave(3);
    cluster.run(&mut session, all_statuses()).unwrap().unwrap();

    cluster.stray = Some(3);
    cluster.running.remove(&2);
    cluster.lost.push(LostPeer {
        peer: ReplicaId(1),
        generation: 0,
        seconds: 9,
        link_error: LinkError::Silent,
    });
    cluster.finish(&mut session, all_statuses());

    assert_eq!(timeline_of(&session), Some(Timeline::FIRST));
}

#[test]
fn new_session_begins_in_the_timeline_of_its_server() {
    let mut cluster = Cluster { stray: Some(3), ..Cluster::founded_at(&[1, 2, 3]) };
    cluster.running.remove(&2);
    let mut session = configured(&[1, 2, 3], &[]);
    session.guard.expect(timeline_at(RESTORED));

    cluster.run(&mut session, all_statuses());

    assert_eq!(timeline_of(&session), Some(timeline_at(RESTORED)));
}

#[test]
fn new_session_prefers_a_quorum_to_a_restored_replica() {
    for stray in 1..=3 {
        let mut cluster = Cluster { stray: Some(stray), ..Cluster::founded_at(&[1, 2, 3]) };
        let mut session = configured(&[1, 2, 3], &[]);

        let outcome = cluster.finish(&mut session, Operation::Query(total()));

        assert_ne!(answering(outcome), i128::from(stray - 1));
    }
}

#[test]
fn names_of_new_members_are_looked_up() {
    let mut cluster = Cluster::founded_at(&[1]);
    let mut session = configured(&[1], &[]);
    cluster.join(2);
    cluster.configuration.entries[1].address = "new:2".into();
    assert!(cluster.run(&mut session, Operation::CatchUp(None, Scope::Cluster)).is_none());

    let [HostName { number, name }] = &session.take_host_names().unwrap()[..] else {
        panic!("one name is new")
    };
    session.handle_lookup(START, *number, name.clone(), Some(address(2)));

    cluster.exchange(&mut session).unwrap().unwrap();
    assert_eq!(known(&session), ["rm0 1", "rm1 new:2"]);
}

#[test]
fn addresses_of_former_members_are_forgotten() {
    let mut cluster = Cluster::founded_at(&[1]);
    let mut session = configured(&[1], &[]);

    for port in 2..100 {
        cluster.join(port);
        cluster.run(&mut session, all_statuses()).unwrap().unwrap();
        cluster.leave_and_stop(port - 1);
        cluster.run(&mut session, all_statuses()).unwrap().unwrap();
    }

    assert_eq!(session.replicas.directory().len(), 3);
}
