//! Tests that an export reads one state of the store, and that its capture costs a replica little.

use chinwag_harness::blocking::{SharedCluster, TestClient};
use chinwag_model_catalogue::store::write;
use chinwag_node::{
    client::ClientSetup,
    protocol::{ErasedQuery, Message},
    replica::{CAPTURE_IDLE_TIMEOUT, EXPORTS_MAX},
    transport::Clock,
    wire::{
        CaptureState::{self, Busy, Captured, Gone, NotReady},
        ExportRequest, ExportStep, Packet,
    },
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ReplicaId, RequestId, Timestamp},
};
use chinwag_runtime::client::{ExportError, ExportEvent, ExportObstacle};
use chinwag_service::store::{PAGE_BYTES, PartPage, Store, StoreOp, StoreQuery};
use chinwag_simulator::{machine::Node, plan::STORE};
use std::{assert_matches, time::Duration};

const SECOND: Duration = Duration::from_secs(1);

/// The keys of a new [`Site`]. Each of the first three fills a page.
const KEYS: [&str; 4] = ["k1", "k2", "k3", "z"];

/// The keys after [`Site::move_key`].
const MOVED_KEYS: [&str; 4] = ["a", "k1", "k2", "k3"];

struct Site(SharedCluster<Store>);

/// What an export has reported.
#[derive(Debug, Default)]
struct Exported {
    keys: Vec<String>,
    restarts: usize,
    has_waited: bool,
}

/// The reply to a single request of an export.
#[derive(Debug, PartialEq)]
pub enum Reply {
    State(CaptureState),
    Page,
    Refused(Refusal),
}

impl Site {
    /// Starts members, of which rm0 is the nearest to the clients.
    fn new(members: u16) -> Self {
        let cluster = SharedCluster::starting(members);
        cluster.cluster().plan.service = STORE;
        for member in 1..members {
            cluster.set_round_trip((member, members), 8);
        }
        cluster.restart_with(|config| config.recent_bytes_max = 1);
        let site = Self(cluster);

        for key in &KEYS[..3] {
            site.update(write(key, &"x".repeat(PAGE_BYTES), None));
        }
        site.update(write("z", "moving", None));
        site.0.pass(SECOND);
        site
    }

    fn update(&self, op: StoreOp) {
        self.0.client_with_catch_up(0, 10 * SECOND).update(op).unwrap();
    }

    /// Moves a key from the last page to the first.
    fn move_key(&self) {
        let changes = vec![StoreOp::Delete("z".into()), write("a", "moving", None)];
        self.update(StoreOp::Batch { conditions: Vec::new(), changes });
    }

    fn client(&self) -> TestClient<Store> {
        self.0.client(0, 10 * SECOND)
    }

    /// Exports a prefix, and calls `after_first_page` once.
    fn export(
        &self,
        prefix: &str,
        after_first_page: impl FnOnce(),
    ) -> Result<Exported, ExportError> {
        export(&mut self.client(), prefix, after_first_page)
    }

    /// Drops the requests of exports that `is_lost` selects by their receiver.
    fn lose(&self, mut is_lost: impl FnMut(u16, &ExportRequest) -> bool + 'static) {
        let codec = self.0.cluster().config.codec();
        self.0.cluster().filter = Box::new(move |(_, to), parcel| {
            let packet = codec.decode(&parcel.bytes).map(|(_, packet)| packet);
            !matches!(packet, Ok(Packet::ExportRequest(request)) if is_lost(to, &request))
        });
    }

    fn damage(&self, replica: usize) {
        self.0.cluster().nodes[replica].disk().unwrap().damage.lock().is_found = true;
    }
}

/// Does [`Site::export`] with this client.
fn export(
    client: &mut TestClient<Store>,
    prefix: &str,
    after_first_page: impl FnOnce(),
) -> Result<Exported, ExportError> {
    let mut after_first_page = Some(after_first_page);
    let mut exported = Exported::default();
    client.export(prefix, |event| {
        match event {
            ExportEvent::Page(parts) => {
                exported.keys.extend(parts.into_iter().map(|part| part.key));
                if let Some(act) = after_first_page.take() {
                    act();
                }
            }
            ExportEvent::Restart => {
                exported.keys.clear();
                exported.restarts += 1;
            }
            ExportEvent::Waiting => exported.has_waited = true,
        }
        Ok(())
    })?;
    Ok(exported)
}

/// Returns the step that asks for a capture without dependencies.
pub fn capture() -> ExportStep {
    ExportStep::Capture { prev: Timestamp::zero(1) }
}

/// Sends one request for the export with this number, and returns its reply.
pub fn ask(cluster: &SharedCluster<Store>, replica: u16, export: u64, step: ExportStep) -> Reply {
    let id = RequestId::in_model(1_000 + export, 0);
    let query = ErasedQuery::new::<Store>(StoreQuery::Parts(PartPage::default()));
    let request = ExportRequest { id, query: step.has_query().then_some(query), step };

    cluster.send(Sender::FrontEnd(id.client), replica, &Packet::ExportRequest(request));
    cluster.pass(SECOND / 10);

    let reply = cluster.take_replies().into_iter().find_map(|packet| match packet {
        Packet::ExportReply { id: to, state } if to == id => Some(Reply::State(state)),
        Packet::Message(Message::QueryReply { id: to, .. }) if to == id => Some(Reply::Page),
        Packet::Message(Message::Refused { id: to, reason }) if to == id => {
            Some(Reply::Refused(reason))
        }
        _ => None,
    });
    reply.expect("each request but a release has a reply")
}

#[test]
fn batch_during_an_export_moves_no_key() {
    let site = Site::new(3);

    let during = site.export("", || {
        site.move_key();
        site.0.host(0).checkpoint().unwrap();
    });

    assert_eq!(during.unwrap().keys, KEYS);
    assert_eq!(site.export("", || ()).unwrap().keys, MOVED_KEYS);
}

#[test]
fn export_begins_again_after_each_loss_of_its_capture() {
    type Cause = fn(&Site);
    let causes: [(&str, Cause); _] = [
        ("crash", |site| site.0.cluster().switch_off(ReplicaId(0))),
        ("restart", |site| site.0.restart(0)),
        ("idleness", |site| site.0.pass(CAPTURE_IDLE_TIMEOUT)),
        ("damage", |site| site.damage(0)),
    ];

    for (name, cause) in causes {
        let site = Site::new(3);

        let exported = site.export("", || {
            site.move_key();
            cause(&site);
            site.0.pass(SECOND);
        });

        let Exported { keys, restarts, .. } = exported.unwrap();
        assert!(keys == MOVED_KEYS && restarts == 1, "{name}: {keys:?} after {restarts} restarts");
    }
}

#[test]
fn export_begins_again_without_the_updates_of_a_dead_member() {
    let site = Site::new(3);
    site.0.isolate(&[0]);
    site.move_key();
    let (setup, socket) = site.0.socket(0);
    let setup = ClientSetup::new(setup.client, setup.codec, setup.replicas);
    let mut client = TestClient::<Store>::new(setup, socket, site.0.clone());

    let exported = export(&mut client, "", || site.0.cluster().switch_off(ReplicaId(0)));

    let Exported { keys, restarts, .. } = exported.unwrap();
    assert!(keys == KEYS && restarts > 0, "{keys:?} after {restarts} restarts");
}

#[test]
fn export_takes_no_capture_that_lacks_an_earlier_update() {
    let site = Site::new(3);
    site.0.isolate(&[1]);
    site.move_key();
    site.0.pass(SECOND);
    site.lose(|to, _| to != 1);

    let error = site.export("", || ()).unwrap_err().to_string();

    assert!(error.contains("rm1: it is starting, or lacks updates"), "{error}");
}

#[test]
fn late_request_for_a_capture_mixes_no_states() {
    for (pause, expected) in [(SECOND, KEYS), (CAPTURE_IDLE_TIMEOUT, MOVED_KEYS)] {
        let site = Site::new(1);
        let (sent, first_request) = std::sync::mpsc::channel();
        site.lose(move |_, request| sent.send(request.clone()).is_err());

        let exported = site.export("", || {
            site.move_key();
            site.0.pass(pause);
            let request = first_request.try_recv().unwrap();
            site.0.send(Sender::FrontEnd(request.id.client), 0, &Packet::ExportRequest(request));
            site.0.pass(SECOND);
        });

        assert_eq!(exported.unwrap().keys, expected);
    }
}

#[test]
fn export_survives_lost_requests() {
    let site = Site::new(1);
    let mut reads = 0;
    let mut captures = 0;
    // The second page takes longer than an idle capture lasts.
    site.lose(move |_, request| match request.step {
        ExportStep::Capture { .. } => {
            captures += 1;
            captures <= 2
        }
        ExportStep::Read => {
            reads += 1;
            (2..=5).contains(&reads)
        }
        ExportStep::Keep | ExportStep::Release => false,
    });

    let exported = site.export("", || site.move_key()).unwrap();

    assert!(exported.keys == KEYS && exported.restarts == 0, "{exported:?}");
}

#[test]
fn export_gives_up_if_it_keeps_losing_its_capture() {
    let site = Site::new(1);

    let result = site.client().export("", |_| {
        site.0.pass(CAPTURE_IDLE_TIMEOUT + SECOND);
        Ok(())
    });

    assert_matches!(result, Err(ExportError::Interrupted(ReplicaId(0), ExportObstacle::Gone)));
}

#[test]
fn further_export_waits_until_a_capture_is_idle() {
    let site = Site::new(1);
    let replies: Vec<_> =
        (0..=EXPORTS_MAX as u64).map(|export| ask(&site.0, 0, export, capture())).collect();

    // The wait is longer than the timeout of a request.
    let mut has_waited = false;
    let result = site.0.client(0, 2 * SECOND).export("", |event| {
        has_waited |= matches!(event, ExportEvent::Waiting);
        Ok(())
    });

    assert_eq!(replies, [Captured, Captured, Busy].map(Reply::State));
    assert!(result.is_ok() && has_waited, "{result:?}");
    assert_eq!(ask(&site.0, 0, 0, ExportStep::Read), Reply::State(Gone));
}

#[test]
fn finished_export_holds_no_capture() {
    let site = Site::new(1);

    let waits = [(); EXPORTS_MAX + 1].map(|()| site.export("", || ()).unwrap().has_waited);

    assert_eq!(waits, [false; _]);
}

#[test]
fn single_page_needs_no_capture() {
    let site = Site::new(1);
    site.lose(|_, _| panic!("the export has sent a request of its own"));

    assert_eq!(site.export("z", || ()).unwrap().keys, ["z"]);
}

#[test]
fn export_turns_to_the_member_that_is_upgraded() {
    let site = Site::new(3);
    site.lose(|to, _| to != 2);

    let exported = site.export("", || {
        site.move_key();
        site.0.pass(SECOND);
    });

    assert_eq!(exported.unwrap().keys, KEYS);
}

#[test]
fn export_names_the_replicas_that_are_too_old() {
    let site = Site::new(3);
    site.lose(|_, _| true);
    let began_at = site.0.now();

    let error = site.export("", || ()).unwrap_err().to_string();

    assert!(
        error.contains("rm0, rm1, rm2: it ignores the request, because its release"),
        "{error}"
    );
    assert!(site.0.now() - began_at < 3 * SECOND);
}

#[test]
fn replica_that_is_down_is_not_called_too_old() {
    let site = Site::new(3);
    site.lose(|_, _| true);
    site.0.cluster().switch_off(ReplicaId(1));

    let error = site.export("", || ()).unwrap_err().to_string();

    assert!(error.contains("rm1: it does not answer") && error.contains("rm0, rm2: "), "{error}");
}

#[test]
fn capture_has_the_dependencies_of_its_session() {
    let site = Site::new(3);
    site.0.isolate(&[1]);
    site.move_key();
    let step = ExportStep::Capture { prev: site.0.host(0).status().value_ts };

    let isolated = ask(&site.0, 1, 0, step.clone());
    site.0.isolate(&[]);
    site.0.pass(10 * SECOND);

    assert_eq!([isolated, ask(&site.0, 1, 0, step)], [NotReady, Captured].map(Reply::State));
}

#[test]
fn replica_without_data_says_that_it_is_not_ready() {
    let site = Site::new(3);
    let read_replica = add_read_replica(&site);
    site.0.isolate(&[read_replica]);

    assert_eq!(ask(&site.0, read_replica, 0, capture()), Reply::State(NotReady));
}

#[test]
fn damaged_member_drops_and_refuses_captures() {
    let site = Site::new(3);
    site.0.isolate(&[0]);
    let before = [capture(), ExportStep::Read].map(|step| ask(&site.0, 0, 0, step));

    site.damage(0);
    site.0.pass(SECOND);

    let after = [ExportStep::Read, capture()].map(|step| ask(&site.0, 0, 0, step));
    assert_eq!(before, [Reply::State(Captured), Reply::Page]);
    assert_eq!(after, [Reply::State(Gone), Reply::Refused(Refusal::Damaged)]);
}

#[test]
fn read_replica_keeps_a_capture_until_a_snapshot() {
    let site = Site::new(3);
    let read_replica = add_read_replica(&site);
    site.0.pass(5 * SECOND);
    let ask = |step| ask(&site.0, read_replica, 0, step);
    let keep = || {
        for _ in 0..100 {
            ask(ExportStep::Keep);
        }
    };
    assert_eq!(ask(capture()), Reply::State(Captured));

    // The members discard these records, so the read replica needs a snapshot.
    site.0.isolate(&[read_replica]);
    for _ in 0..3 {
        site.move_key();
    }
    keep();
    let while_isolated = ask(ExportStep::Read);
    site.0.isolate(&[]);
    keep();

    assert_eq!([while_isolated, ask(ExportStep::Read)], [Reply::Page, Reply::State(Gone)]);
}

fn add_read_replica(site: &Site) -> u16 {
    let mut cluster = site.0.cluster();
    let id = ReplicaId(cluster.nodes.len() as u16);
    let node = Node::new(id, cluster.config.service);
    cluster.nodes.push(node);
    cluster.restart_on(id, Default::default());
    id.0
}
