//! Statements 45 and 46: the cost of an update, and of a larger batch.
//!
//! R is the number of replicas, and G the number of updates in one gossip message.

use crate::common::*;
use chinwag_proto::membership::Membership;

/// Sends `batches` full batches of `batch` updates to each of the first `loaded` replicas, without any
/// message loss. Returns the cluster and the total number of updates.
fn load(replicas: u16, batch: u32, loaded: u16, batches: u32) -> (Cluster, usize) {
    let mut cluster = Cluster::build(Membership::new(replicas), |node| node.batch = batch);
    let clients: Vec<_> = (0..loaded).map(|n| cluster.client(rm(n))).collect();

    for n in 0..batch * batches {
        for client in &clients {
            cluster.post(*client, format!("{client}.{n}"));
            cluster.deliver_all();
        }
    }
    (cluster, (batch * batches) as usize * clients.len())
}

/// Statement 45 of `docs/learn/textbook-to-code.md`: the exact cost of an update is a request, a reply, and a
/// share of the R-1 gossip messages that carry G updates each.
#[test]
fn update_costs_two_messages_plus_shared_gossip() {
    for replicas in [2, 3, 5, 10] {
        for batch in [1, 5, 10] {
            for loaded in [1, replicas] {
                let (cluster, updates) = load(replicas, batch, loaded, 2);

                let r = usize::from(replicas);
                let g = batch as usize;
                let gossip = updates / g * (r - 1);
                let case = format!("R={r}, G={g}, load at {loaded}");
                assert_eq!(cluster.count("update"), updates, "{case}");
                assert_eq!(cluster.count("update reply"), updates, "{case}");
                assert_eq!(cluster.count("gossip"), gossip, "{case}");
                assert_eq!(cluster.messages() * g, updates * (2 * g + (r - 1)), "{case}");
                for member in cluster.membership.members() {
                    assert_eq!(
                        cluster.applied(member).len(),
                        updates,
                        "{case}: all are everywhere"
                    );
                }
            }
        }
    }
}

/// Statement 45 of `docs/learn/textbook-to-code.md` omits one cost: after the load ends, replicas exchange
/// acknowledgements until their logs are empty. This cost is fixed, so it is the same after two batches as
/// after four.
///
/// If all timers fire at once, each replica retransmits its gossip to all others once. That makes R(R-1)
/// messages, each of which needs at most one acknowledgement.
#[test]
fn gossip_after_load_is_independent_of_its_size() {
    for replicas in [2, 3, 5, 10] {
        let settling = usize::from(2 * replicas * (replicas - 1));
        for batch in [1, 5, 10] {
            let [short, long, wide] = [(2, 1), (4, 1), (2, replicas)].map(|(batches, loaded)| {
                let (mut cluster, _) = load(replicas, batch, loaded, batches);
                let before = cluster.messages();

                cluster.settle();

                cluster.assert_converged();
                cluster.messages() - before
            });
            assert_eq!(short, long, "R={replicas}, G={batch}");
            assert!(short.max(wide) <= settling, "R={replicas}, G={batch}: {short} and {wide}");
        }
    }
}

/// Statement 45 of `docs/learn/textbook-to-code.md`: a query that does not have to wait costs two messages.
#[test]
fn a_query_costs_two_messages() {
    let mut cluster = Cluster::with_replicas(5);
    let ann = cluster.client(rm(0));

    for _ in 0..10 {
        assert!(cluster.ask(ann).is_some());
    }

    assert_eq!(cluster.messages(), 20);
}

/// Returns for each update how many further updates follow before the other replica has it.
fn delays(batch: u32) -> Vec<usize> {
    let mut cluster = Cluster::build(Membership::new(2), |node| node.batch = batch);
    let ann = cluster.client(rm(0));

    let mut arrived = Vec::new();
    for n in 0..20 {
        cluster.post(ann, format!("{n}"));
        cluster.deliver_all();
        arrived.resize(cluster.applied(rm(1)).len(), n);
    }

    arrived.into_iter().enumerate().map(|(sent, arrived_at)| arrived_at - sent).collect()
}

/// Statement 46 of `docs/learn/textbook-to-code.md`: a larger batch means fewer messages, but a longer delay.
/// With batches of G updates, an update waits for (G-1)/2 others on average.
#[test]
fn a_larger_batch_delays_updates() {
    assert_eq!(delays(1), [0; 20]);
    assert_eq!(delays(5), [4, 3, 2, 1, 0].repeat(4));
    assert_eq!(delays(10), [9, 8, 7, 6, 5, 4, 3, 2, 1, 0].repeat(2));
}
