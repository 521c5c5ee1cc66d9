//! Checks that the crash of a replica causes one error for its client, and no lasting outage.
//!
//! The check has a deadline, so it runs after all other faults have ended. It uses whichever members, read
//! replicas and network delays the run has ended with.

use super::{EndToEnd, connection::Connection};
use crate::{end_to_end::ledger::First, outcome::Feature, random::Random};
use chinwag_node::{
    client::{ClientError, Operation, Output, Route, TIMEOUT_ROUND_TRIPS},
    protocol::ErasedQuery,
};
use chinwag_proto::causal::ReplicaId;

/// How soon after a crash a client must be served again, in milliseconds, not counting network round trips.
const SERVICE_WITHIN_MS: u64 = 5_000;

/// The pause between two requests, in milliseconds.
const PAUSE_MS: u64 = 100;

const AVAILABLE: &str = "a crash costs one error, and no outage";

impl EndToEnd {
    /// Crashes a member that holds the only copy of a client's update. The client must be told that its
    /// session is lost, and must then be able to write and read again. Returns the violated property as an
    /// error.
    pub(super) fn crash_under_client(&mut self) -> Result<(), &'static str> {
        let members: Vec<_> = self.cluster.configuration.members().collect();
        let is_applicable = members.len() > 1
            && self.cluster.configuration.settings.ack_replicas() == 1
            && self.oracle.is_causal()
            && self.cluster.nodes.iter().all(|node| node.service.version == 1);
        if !is_applicable {
            return Ok(());
        }

        let mut random = Random::from_seeds(&[self.cluster.plan.seed, 0xa7a1]);
        let (name, member) = random.pick(&members);
        let machine = self.cluster.node_of(member).id;
        let mut client = Connection::open(&mut self.cluster, 0);
        client.session.set_route(Route::Only(name.id));

        for other in 0..self.cluster.nodes.len() as u16 {
            self.cluster.network.sever((machine.0, other));
        }
        self.write(&mut client).map_err(|_| "a member that is cut off takes updates")?;

        client.session.set_route(Route::Fastest);
        self.expect_loss(&mut client, machine, random.chance(500))?;

        let tag = self.write(&mut client).map_err(|_| AVAILABLE)?;
        let Ok(Output::Answer { answer, .. }) = self.read(&mut client) else {
            return Err(AVAILABLE);
        };
        if !answer.into_typed::<First>().applied.contains(tag) {
            return Err("the writes after a lost session are visible");
        }
        self.cluster.counts.add(Feature::SessionBegunAgain);
        Ok(())
    }

    /// Kills `machine`, and checks that the client gets `SessionLost` in time, whether it only writes or only
    /// reads.
    fn expect_loss(
        &mut self,
        client: &mut Connection,
        machine: ReplicaId,
        only_writes: bool,
    ) -> Result<(), &'static str> {
        let mut limit_ms = SERVICE_WITHIN_MS;
        // Connections keep their delays after the faults.
        if self.cluster.network.has_connections() {
            limit_ms += 2 * self.cluster.plan.settings.delay_ms * u64::from(TIMEOUT_ROUND_TRIPS);
        }
        let deadline = self.cluster.now + limit_ms * 1_000;
        self.cluster.stop(machine, u64::MAX);

        loop {
            let error =
                if only_writes { self.write(client).err() } else { self.read(client).err() };
            self.cluster
                .log(|| format!("the client of crashed machine {} gets {error:?}", machine.0));
            match error {
                _ if self.cluster.now > deadline => return Err(AVAILABLE),
                Some(ClientError::SessionLost { .. }) => return Ok(()),
                Some(_) => return Err(AVAILABLE),
                None if only_writes => self.pass(PAUSE_MS),
                None => return Err("a session that has seen a lost update gets an error"),
            }
        }
    }

    /// Sends an update, and returns its tag, the number that identifies it in answers.
    fn write(&mut self, client: &mut Connection) -> Result<u32, ClientError> {
        let entry = self.oracle.new_empty_update();
        let tag = entry.tag;
        self.call(client, Operation::Update(entry.erased())).map(|_| tag)
    }

    fn read(&mut self, client: &mut Connection) -> Result<Output, ClientError> {
        let query = ErasedQuery::new::<First>(self.oracle.new_query());
        self.call(client, Operation::Query(query))
    }
}
