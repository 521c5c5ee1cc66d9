//! Tests of `salvage` and queries with stores that have each lost one row. `crates/cli/tests`
//! damages real files.

use super::*;
use crate::{
    protocol::{
        Change, DurableState, Effects, ErasedOp, ErasedQuery, Input, Message, Update, empty_replica,
    },
    replica::fixtures::{MEMBERS, PEER, STORE, config, store_change, update},
    storage::{
        Checkpoint, Identity, SnapshotReader, encode_changes,
        engine::MemoryRows,
        migration::recover_rows,
        salvage::{DirectoryRemains, salvage},
    },
    wire::{ClusterId, Schema},
};
use chinwag_proto::{
    Refusal, Sender,
    membership::{ClusterSecret, Configuration},
    rules::STANDARD,
    service::Service,
};
use chinwag_service::store::{Store, StoreAnswer, StoreOp, StoreQuery};

/// The indexes of the rows that [`with_sets`] produces: one row for each of its two keys, then one for each
/// element.
const ROWS: Range<usize> = 0..4;

/// Each of two directories loses one row. A lost row of a key can be rebuilt from the elements of its set,
/// and the journal deletes set `a` anyway. So data is lost only if both directories lack the element of `b`.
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
        let mut reader = SnapshotReader::default();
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
    let damaged = |replica| directory(without_row(replica, 0));
    let mut other_cluster = with_sets("x");
    other_cluster.history.secret = Some(ClusterSecret::new([7; 24]));
    let mut configuration = Configuration::founding(MEMBERS, &[]);
    configuration.timelines.current.random = 1;
    let restored = after(
        with_sets("x"),
        [Change::EnterEpoch { configuration: configuration.into(), is_member: true }],
    );
    let mut other_version = damaged(with_sets("x"));
    other_version.identity.types = Schema::new(Store::VERSION + 1, "");

    let errors = [damaged(other_cluster), damaged(restored), other_version]
        .map(|other| salvage(STORE, vec![damaged(with_sets("x")), other]).err());

    let is_refused = errors.map(|error| format!("{error:?}").contains("of another cluster"));
    assert_eq!(is_refused, [true; 3]);
}

#[test]
fn blocked_query_for_a_lost_row_is_refused() {
    let node = config().node;
    let mut fx = Effects::default();
    let replica = recovered(failing_on_lost_ranges(without_row(with_sets("x"), 3)));
    let mut state = STORE.scope(|| node.start(replica, &mut fx));
    let Update { id, prev, .. } = update(9, 3);
    let query =
        Message::Query { id, prev, query: ErasedQuery::new::<Store>(StoreQuery::Get("b".into())) };
    let deletion = StoreOp::Delete("a".into());
    let later = Update { op: ErasedOp::new::<Store>(deletion.clone()), ..update(8, 0) };

    STORE.scope(|| {
        node.handle(&mut state, Input::Message(Sender::FrontEnd(id.client), query), &mut fx);
        assert!(state.causal.waiting.contains_key(&id));
        state.durable.commit(&STANDARD, &store_change(3, deletion));
        let sender = Sender::FrontEnd(later.id.client);
        node.handle(&mut state, Input::Message(sender, Message::Update(later)), &mut fx);
    });

    let refusal = Message::Refused { id, reason: Refusal::Damaged };
    assert!(fx.sends.iter().any(|(_, message)| *message == refusal), "{:?}", fx.sends);
}

fn pairs_of_rows() -> impl Iterator<Item = (usize, usize)> {
    ROWS.flat_map(|own| ROWS.map(move |other| (own, other)))
}

/// Returns a replica whose sets `a` and `b` have this element.
fn with_sets(element: &str) -> DurableState {
    let insert =
        |key: &str| StoreOp::Insert { key: key.into(), element: element.into(), ttl_ms: None };
    after(empty_replica(STORE, 2), [store_change(1, insert("a")), store_change(2, insert("b"))])
}

fn after(mut replica: DurableState, changes: impl IntoIterator<Item = Change>) -> DurableState {
    STORE.scope(|| changes.into_iter().for_each(|change| replica.commit(&STANDARD, &change)));
    replica
}

/// Returns the checkpoint of a replica, with a hole in the place of one of the store's rows.
fn without_row(mut replica: DurableState, row: usize) -> SurvivingRows {
    let ingestion = Checkpoint::new(&mut replica).unwrap().into_ingestion();
    let rows = Arc::new(MemoryRows::from_ingestion(&MemoryRows::empty(), ingestion).unwrap());
    let key = rows.keys(service_keys()).nth(row).unwrap();
    let hole = key.clone()..[key, vec![0]].concat();
    let rows = Patched { own: rows, patches: vec![hole], other: MemoryRows::empty() };
    SurvivingRows { lost: rows.patches.clone(), rows: Arc::new(rows) }
}

fn recovered(rows: Arc<dyn Rows>) -> DurableState {
    recover_rows(STORE, &Schema::for_service::<Store>(), rows).unwrap()
}

fn entries(replica: &DurableState) -> StoreAnswer {
    replica.value().get::<Store>().answer(&StoreQuery::Entries(Default::default()))
}

fn directory(tables: SurvivingRows) -> DirectoryRemains {
    let identity = Identity {
        cluster: "test".into(),
        service: Store::NAME.into(),
        cluster_id: ClusterId(7),
        replica: PEER,
        types: Schema::for_service::<Store>(),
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
