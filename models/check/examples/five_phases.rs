//! One update and one query on two replica managers, with their tables after each phase.
//!
//! Run it with `cargo run --example five_phases`. `docs/learn/five-phases.md` explains the output.

use chinwag_models::{
    Transcript,
    seeded_bugs::Variant,
    test_cluster::{Hook, Packet, TestCluster},
};
use chinwag_proto::{Sender, actor::ActorState, causal::ReplicaId, membership::Membership};

const RM0: ReplicaId = ReplicaId(0);
const RM1: ReplicaId = ReplicaId(1);

type Cluster = TestCluster<Transcript, MessagePrinter>;

fn main() {
    let mut cluster = Cluster::new(Membership::new(2), Variant::CORRECT, MessagePrinter, |node| {
        // As in the textbook, gossip does not carry the timestamp table.
        node.relays = false;
        node.pulls = true;
    });
    let ann = cluster.client(RM0);

    println!("1. Request: Ann writes 7 at rm0.");
    cluster.post(ann, 7);
    print_tables(&cluster, RM0);

    println!("2. Coordination: Ann reads at rm1, which has not received her update.");
    cluster.turn_to(ann, RM1);
    cluster.ask(ann);
    print_tables(&cluster, RM1);

    println!("3. Execution and 4. query response: gossip brings the update.");
    cluster.deliver_all();
    print_tables(&cluster, RM1);

    println!("5. Agreement: rm0 learns that rm1 has the record, and discards it.");
    cluster.gossip(RM1, RM0);
    print_tables(&cluster, RM0);
}

fn print_tables(cluster: &Cluster, id: ReplicaId) {
    println!("{id:?} now has:\n{:#?}", ActorState::Replica(cluster.state(id).clone()));
}

/// Prints each message when it arrives.
struct MessagePrinter;

impl Hook<Transcript> for MessagePrinter {
    type Failure = ();

    fn arrives(&mut self, packet: &Packet<Transcript>) {
        println!("   {} -> {}: {:?}", name(packet.from), name(packet.to), packet.message);
    }
}

fn name(node: Sender) -> String {
    match node {
        Sender::Replica(id) => format!("{id:?}"),
        Sender::FrontEnd(id) => format!("{id:?}"),
    }
}
