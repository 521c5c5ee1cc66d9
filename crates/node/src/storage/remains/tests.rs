//! Tests of `salvage` and queries with stores that have each lost one row. `crates/cli/tests`
//! damages real files.

use super::*;
use crate::{
    host::fixtures::{MEMBERS, PEER, STORE, config, store_change, update},
    protocol::{
        Change, Effects, ErasedOp, ErasedQuery, Input, Message, Replica, Update, empty_replica,
    },
    storage::{
        Checkpoint, Identity, StreamReader, encode_changes,
        engine::MemoryRows,
        migration::recover_rows,
        salvage::{DirectoryRemains, salvage},
    },
    wire::{ClusterId, Schema},
};
use chinwag_proto::{ClusterSecret, Group, Refusal, Sender, Service, rules::STANDARD};
use chinwag_services::{Store, StoreAnswer, StoreOp, StoreQuery};

/// The rows of [`with_sets`]: its two keys, and then their elements.
const ROWS: Range<usize> = 0..4;

/// The elements of a set restore the row of its key, and the deletion in the journal needs that row.
#[test]
fn salvage_loses_only_an_element_that_both_lack() {
    let deletion = |number, key: &str| store_change(number, StoreOp::Delete(key.into()));
    for (own, other) in pairs_of_rows() {
        let directories = [own, other].map(|row| DirectoryRemains {
            batches: vec![encode_changes(&[deletion(3, "a")]).unwrap()],
            ..directory(without_row(with_sets("x"), row))
        });

        let mut salvaged = salvage(STORE, directories.into()).unwrap();

        let bytes = salvaged.stream.read(usize::MAX).unwrap();
        let mut reader = StreamReader::default();
        reader.push(&bytes).unwrap();
        let found = recovered(reader.into_rows(Arc::new(bytes), 0, "backup".into()).1);
        let loss = ((own, other) == (3, 3)).then(|| deletion(4, "b"));
        let expected = after(with_sets("x"), [deletion(3, "a")].into_iter().chain(loss));
        assert_eq!(entries(&found), entries(&expected), "rows {own} and {other}");
        assert!(own != other || !salvaged.losses.is_empty(), "row {own}");
    }
}

#[test]
fn salvage_refuses_another_cluster_restore_or_version() {
    let of = |replica| directory(without_row(replica, 0));
    let mut of_other_cluster = with_sets("x");
    of_other_cluster.history.secret = Some(ClusterSecret::new([7; 24]));
    let mut group = Group::founding(MEMBERS, &[]);
    group.timelines.current.random = 1;
    let restored = after(with_sets("x"), [Change::Enter { group: group.into(), is_member: true }]);
    let mut of_other_version = of(with_sets("x"));
    of_other_version.identity.types = Schema::new(Store::VERSION + 1, "");

    let errors = [of(of_other_cluster), of(restored), of_other_version]
        .map(|other| salvage(STORE, vec![of(with_sets("x")), other]).err());

    let is_refused = errors.map(|error| format!("{error:?}").contains("of another cluster"));
    assert_eq!(is_refused, [true; 3]);
}

#[test]
fn blocked_query_for_a_lost_row_is_refused() {
    let manager = config().manager;
    let mut fx = Effects::default();
    let replica = recovered(strict(without_row(with_sets("x"), 3)));
    let mut state = STORE.scope(|| manager.start(replica, &mut fx));
    let Update { id, prev, .. } = update(9, 3);
    let query =
        Message::Query { id, prev, query: ErasedQuery::new::<Store>(StoreQuery::Get("b".into())) };
    let deletion = StoreOp::Delete("a".into());
    let later = Update { op: ErasedOp::new::<Store>(deletion.clone()), ..update(8, 0) };

    STORE.scope(|| {
        manager.handle(&mut state, Input::Message(Sender::FrontEnd(id.client), query), &mut fx);
        assert!(state.causal.waiting.contains_key(&id));
        state.replica.commit(&STANDARD, &store_change(3, deletion));
        let sender = Sender::FrontEnd(later.id.client);
        manager.handle(&mut state, Input::Message(sender, Message::Update(later)), &mut fx);
    });

    let refusal = Message::Refused { id, reason: Refusal::Damaged };
    assert!(fx.sends.iter().any(|(_, message)| *message == refusal), "{:?}", fx.sends);
}

fn pairs_of_rows() -> impl Iterator<Item = (usize, usize)> {
    ROWS.flat_map(|own| ROWS.map(move |other| (own, other)))
}

/// Returns a replica whose sets `a` and `b` have this element.
fn with_sets(element: &str) -> Replica {
    let insert =
        |key: &str| StoreOp::Insert { key: key.into(), element: element.into(), ttl_ms: None };
    after(empty_replica(STORE, 2), [store_change(1, insert("a")), store_change(2, insert("b"))])
}

fn after(mut replica: Replica, changes: impl IntoIterator<Item = Change>) -> Replica {
    STORE.scope(|| changes.into_iter().for_each(|change| replica.commit(&STANDARD, &change)));
    replica
}

/// Returns the checkpoint of a replica, with a hole in the place of one of the store's rows.
fn without_row(mut replica: Replica, row: usize) -> Remains {
    let ingestion = Checkpoint::of(&mut replica).unwrap().into_ingestion();
    let rows = Arc::new(MemoryRows::after(&MemoryRows::none(), ingestion).unwrap());
    let key = rows.keys(service_keys()).nth(row).unwrap();
    let hole = key.clone()..[key, vec![0]].concat();
    let rows = Patched { own: rows, patches: vec![hole], other: MemoryRows::none() };
    Remains { lost: rows.patches.clone(), rows: Arc::new(rows) }
}

fn recovered(rows: Arc<dyn Rows>) -> Replica {
    recover_rows(STORE, &Schema::of::<Store>(), rows).unwrap()
}

fn entries(replica: &Replica) -> StoreAnswer {
    replica.value().get::<Store>().answer(&StoreQuery::Entries(Default::default()))
}

fn directory(tables: Remains) -> DirectoryRemains {
    let identity = Identity {
        cluster: "test".into(),
        service: Store::NAME.into(),
        cluster_id: ClusterId(7),
        replica: PEER,
        types: Schema::of::<Store>(),
    };
    DirectoryRemains {
        path: "data".into(),
        identity,
        tables,
        summary: None,
        batches: Vec::new(),
        last_summary: None,
        lost_end: None,
    }
}
