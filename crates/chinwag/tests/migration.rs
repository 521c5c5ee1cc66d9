//! Tests changes to a service's types while older data is on disk or older clients are running. Each change
//! must either work, or be rejected before any data is modified.

use chinwag::{
    AppliedUpdate, ClientError, Config, MigrateFrom, ReplicaId, RequestId, Service, migrations_from,
};
use chinwag_node::{
    client::{ClientSetup, Operation, Session},
    config::ReplicaConfig,
    protocol::{ErasedOp, ErasedQuery, Message, ServiceVTable, Update},
    replica::{Host, HostConfig, HostError, Input, replica_node},
    storage::{Backup, StorageError, no_progress},
    wire::{Codec, DecodeError, LinkError, Packet},
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, Serial},
    membership::Membership,
    service::{Migrations, ServiceTypes},
};
use chinwag_runtime::{
    disk::{inspect, open_storage},
    server::migration,
};
use serde::{Deserialize, Serialize};
use std::{assert_matches, net::SocketAddr, path::Path, time::Duration};

mod compatible;
mod rolling;
mod tables;

/// Defines a service whose value is the list of its operations.
macro_rules! service {
    ($module:ident $version:literal { $($variant:tt)* } $($field:ident)? => $($migrations:tt)*) => {
        mod $module {
            use super::*;

            #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
            pub enum Op { $($variant)* }

            #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
            pub struct List {
                pub ops: Vec<Op>,
                $(pub $field: bool,)?
            }

            impl Service for List {
                const NAME: &'static str = "list";
                const VERSION: u32 = $version;
                type Op = Op;
                type Query = ();
                type Answer = String;

                fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
                    self.ops.push(update.op.clone());
                }

                fn answer(&self, (): &()) -> String {
                    format!("{:?}", self.ops)
                }

                fn refusal(op: &Op) -> Option<String> {
                    matches!(op, Op::Check(0)).then(|| "there is no item 0".into())
                }

                fn may_set_deadline(_: &Op) -> bool {
                    false
                }

                fn is_decision(_: &Op) -> bool {
                    false
                }

                fn migrations() -> Migrations<Self> {
                    $($migrations)*
                }
            }
        }
    };
}

service!(first 1 { Add(String), Check(u8) } => Migrations::none());
service!(variant_in_the_middle 1 { Add(String), Rename(u8), Check(u8) } => Migrations::none());
service!(variants_sorted 1 { Check(u8), Add(String) } => Migrations::none());
service!(field_in_an_operation 1 { Add(String, Option<u8>), Check(u8) } => Migrations::none());
service!(field_in_the_value 1 { Add(String), Check(u8) } shown => Migrations::none());
service!(variant_at_the_end 1 { Add(String), Check(u8), Remove(u8) } => Migrations::none());
service!(without_migration 2 { Add(String), Check(u8) } => Migrations::none());
service!(second 2 { Rename(u8), Check(u16), Add(String) } shown => migrations_from::<first::List, _>());
service!(third 3 { Put(String), Check(u16) } => migrations_from::<second::List, _>());

impl MigrateFrom<first::List> for second::List {
    fn migrate_value(old: first::List) -> Self {
        Self { ops: old.ops.into_iter().map(Self::migrate_op).collect(), shown: true }
    }

    fn migrate_op(old: first::Op) -> second::Op {
        match old {
            first::Op::Add(text) => second::Op::Add(text),
            first::Op::Check(item) => second::Op::Check(item.into()),
        }
    }
}

impl MigrateFrom<second::List> for third::List {
    fn migrate_value(old: second::List) -> Self {
        Self { ops: old.ops.into_iter().map(Self::migrate_op).collect() }
    }

    fn migrate_op(old: second::Op) -> third::Op {
        match old {
            second::Op::Add(text) => third::Op::Put(text),
            second::Op::Check(item) => third::Op::Check(item),
            second::Op::Rename(item) => third::Op::Check(item.into()),
        }
    }
}

fn config(directory: &Path) -> Config {
    let text = "cluster = 'c'\nservice = 'list'\nreplicas = ['127.0.0.1:9']";
    let mut config: Config = toml::from_str(text).unwrap();
    config.replica = Some(ReplicaConfig::new(0, directory.into()));
    config
}

/// Returns a codec whose messages have no fingerprint of the types.
fn codec_of<S: Service>() -> Codec {
    config(Path::new("unused")).codec(ServiceVTable::for_service::<S>())
}

fn session_of<S: Service>() -> Session {
    let replicas = vec![Some(([127, 0, 0, 1], 9).into())];
    let setup = ClientSetup {
        retry_after: Duration::from_secs(1),
        give_up_after: Duration::from_secs(1),
        ..ClientSetup::new(ClientId(5), codec_of::<S>(), replicas).sequential()
    };
    Session::new(setup, Membership::new(1).zero())
}

fn value<S: Service>(host: &Host) -> &S {
    host.state().durable.value().get::<S>()
}

fn open<S: Service>(directory: &Path, init: bool) -> Result<Host, HostError> {
    let config = config(directory);
    migration::migrate(ServiceVTable::for_service::<S>(), &config)?;
    let storage = open_storage(
        directory,
        &config.identity(ServiceVTable::for_service::<S>(), ReplicaId(0)),
        init,
    )?;

    let host = HostConfig {
        grace: Duration::ZERO,
        ..HostConfig::new(replica_node(&config, config.replica.as_ref().unwrap()), codec_of::<S>())
    };
    Host::open(host, storage, (), Duration::ZERO)
}

fn send<S: Service>(host: &mut Host, number: u64, op: S::Op) {
    let client = ClientId(5);
    let serial = Serial { incarnation: 0, number };
    let id = RequestId { client, serial };
    let op = ErasedOp::new::<S>(op);
    let prev = Membership::new(1).zero();
    let update = Update::new(op, prev, id, serial, Default::default());

    let packet = Packet::Message(Message::Update(update));
    let bytes = codec_of::<S>().encode(Sender::FrontEnd(client), &packet).unwrap();
    let from = SocketAddr::from(([127, 0, 0, 1], 9));
    host.handle(Duration::ZERO, Input::Message { from: from.into(), bytes: &bytes }).unwrap();
}

/// Creates a directory with one operation in the journal and, if requested, one in a checkpoint.
fn written(checkpoint: bool) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut host = open::<first::List>(directory.path(), true).unwrap();
    for (number, op) in [first::Op::Add("milk".into()), first::Op::Check(7)].into_iter().enumerate()
    {
        send::<first::List>(&mut host, number as u64, op);
        if checkpoint && number == 0 {
            host.checkpoint().unwrap();
        }
    }
    directory
}

/// Asserts that the service `S` refuses the directory because of its types, and returns the error message.
fn refused<S: Service>(directory: &Path) -> String {
    let error = open::<S>(directory, false).map(|_| ()).expect_err("the data have other types");
    assert_matches!(error, HostError::Storage(StorageError::Types { .. }));
    error.to_string()
}

#[test]
fn unversioned_type_change_is_refused_without_data_loss() {
    for checkpoint in [false, true] {
        let directory = written(checkpoint);
        let path = directory.path();

        let all = [
            refused::<variant_in_the_middle::List>(path),
            refused::<variants_sorted::List>(path),
            refused::<field_in_an_operation::List>(path),
            refused::<field_in_the_value::List>(path),
            refused::<variant_at_the_end::List>(path),
        ];

        for reason in all {
            assert!(
                reason.contains("written by list 1")
                    && reason.contains("Increase `Service::VERSION`"),
                "{reason}"
            );
        }

        let host = open::<first::List>(path, false).unwrap();
        assert_eq!(value::<first::List>(&host).ops.len(), 2);
    }
}

#[test]
fn every_reader_of_stored_data_names_the_change() {
    type Changed = variant_in_the_middle::List;
    let directory = written(true);
    let path = directory.path();
    let found = inspect(path, &no_progress()).unwrap();
    let replica =
        found.replica(ServiceVTable::for_service::<first::List>(), &no_progress()).unwrap();
    let file = chinwag_harness::hosts::backup_file(replica, found.identity.clone());
    drop(found);
    let backup = Backup::parse(path, &file).unwrap();

    let errors = [
        refused::<Changed>(path),
        backup.replica(ServiceVTable::for_service::<Changed>()).unwrap_err().to_string(),
        inspect(path, &no_progress())
            .unwrap()
            .replica(ServiceVTable::for_service::<Changed>(), &no_progress())
            .unwrap_err()
            .to_string(),
    ];

    let change = "`value.ops.item` was `enum Add, Check`, and is now `enum Add, Rename, Check`";
    assert!(errors.iter().all(|reason| reason.contains(change)), "{errors:#?}");
    assert_eq!(
        backup
            .replica(ServiceVTable::for_service::<third::List>())
            .unwrap()
            .value()
            .get::<third::List>()
            .ops
            .len(),
        2
    );
}

#[test]
fn interrupted_migration_is_repeated() {
    let directory = written(true);
    // A folder in the place of this temporary file makes the first migration fail.
    let obstacle = directory.path().join("identity.next.new");
    std::fs::create_dir(&obstacle).unwrap();
    assert!(open::<second::List>(directory.path(), false).is_err());
    std::fs::remove_dir(obstacle).unwrap();

    let host = open::<second::List>(directory.path(), false).unwrap();

    assert_eq!(
        value::<second::List>(&host).ops,
        [second::Op::Add("milk".into()), second::Op::Check(7)]
    );
}

#[test]
fn earlier_version_with_other_types_is_refused() {
    let id = chinwag_harness::hosts::request(1);
    let op = variants_sorted::Op::Check(7);
    let op = ErasedOp::new::<variants_sorted::List>(op);
    let prev = Membership::new(1).zero();
    let update = Update::new(op, prev, id, id.serial, Default::default());
    let bytes = codec_of::<variants_sorted::List>()
        .with_types()
        .encode(Sender::FrontEnd(id.client), &Packet::Message(Message::Update(update)));

    let (_, read) = codec_of::<second::List>().decode(&bytes.unwrap()).unwrap();

    assert_matches!(read, Packet::OtherVersion { .. });
}

#[test]
fn older_data_migrate_once_and_newer_are_refused() {
    for checkpoint in [false, true] {
        let directory = written(checkpoint);
        let path = directory.path();
        let reason = refused::<without_migration::List>(path);
        assert!(reason.contains("this is list 2, which cannot read them"), "{reason}");

        let host = open::<second::List>(path, false).unwrap();
        let expected = [second::Op::Add("milk".into()), second::Op::Check(7)];
        assert_eq!(value::<second::List>(&host).ops, expected);
        drop(host);

        let reason = refused::<first::List>(path);
        assert!(
            reason.contains("written by list 2, and this is list 1. Use the newer program"),
            "{reason}"
        );

        let host = open::<third::List>(path, false).unwrap();
        assert_eq!(value::<third::List>(&host).ops[0], third::Op::Put("milk".into()));

        // The data is two versions old.
        let directory = written(checkpoint);
        let host = open::<third::List>(directory.path(), false).unwrap();
        assert_eq!(value::<third::List>(&host).ops.len(), 2);
    }
}

#[test]
fn updates_of_other_versions_are_converted_or_rejected() {
    let client = ClientId(5);
    let serial = Serial::default();
    let id = RequestId { client, serial };
    let prev = Membership::new(1).zero();

    let old = Update {
        period: 3,
        time_ms: 1_000,
        id,
        acknowledged: serial,
        prev: prev.clone(),
        op: ErasedOp::new::<first::List>(first::Op::Check(7)),
    };
    let bytes = codec_of::<first::List>()
        .encode(Sender::FrontEnd(client), &Packet::Message(Message::Update(old)))
        .unwrap();
    let Ok((_, Packet::Message(Message::Update(read)))) = codec_of::<second::List>().decode(&bytes)
    else {
        panic!("the new version cannot read the old update");
    };
    assert_eq!(read.op.into_typed::<second::List>(), second::Op::Check(7));

    let types = ServiceTypes { version: 2, fingerprint: 0 };
    let new = Update {
        id,
        period: 3,
        time_ms: 1_000,
        acknowledged: serial,
        prev,
        op: ErasedOp::new::<second::List>(second::Op::Check(300)),
    };
    let bytes = codec_of::<second::List>()
        .encode(Sender::FrontEnd(client), &Packet::Message(Message::Update(new)))
        .unwrap();
    assert_eq!(
        codec_of::<first::List>().decode(&bytes).unwrap().1,
        Packet::OtherVersion { id, types }
    );
}

#[test]
fn changed_types_without_a_new_version_are_rejected() {
    let ours = codec_of::<first::List>().with_types();
    let theirs = codec_of::<field_in_the_value::List>().with_types();
    let types = chinwag_node::wire::Schema::for_service::<field_in_the_value::List>().types();
    let both = [types, chinwag_node::wire::Schema::for_service::<first::List>().types()]
        .map(|types| types.to_string());

    let joining =
        Packet::Heartbeat { replica_ts: Membership::new(1).zero(), sent_at: Duration::ZERO };
    let bytes = theirs.encode(Sender::Replica(ReplicaId(0)), &joining).unwrap();
    assert!(codec_of::<first::List>().decode(&bytes).is_ok(), "programs without types take part");
    let Err(DecodeError::Types { theirs: found, ours: own }) = ours.decode(&bytes) else {
        panic!("a message with other types was accepted");
    };
    let text = LinkError::OtherTypes { theirs: found, ours: own }.to_string();
    assert!(both.iter().all(|name| text.contains(name)), "{text}");

    let client = ClientId(5);
    let serial = Serial::default();
    let id = RequestId { client, serial };
    let prev = Membership::new(1).zero();
    let query = Packet::Message(Message::Query {
        id,
        prev,
        query: ErasedQuery::new::<field_in_the_value::List>(()),
    });
    let bytes = theirs.encode(Sender::FrontEnd(client), &query).unwrap();
    let read = ours.decode(&bytes).unwrap().1;
    assert_eq!(read, Packet::OtherVersion { id, types });

    let reason = Refusal::OtherVersion { client: types, replica: own };
    let text = ClientError::Refused(reason).to_string();
    assert!(both.iter().all(|name| text.contains(name)), "{text}");
}

#[test]
fn session_and_host_mark_their_messages_with_their_types() {
    let directory = tempfile::tempdir().unwrap();
    let mut host = open::<first::List>(directory.path(), true).unwrap();
    let mut session = session_of::<field_in_the_value::List>();
    let query = ErasedQuery::new::<field_in_the_value::List>(());
    session.submit(Duration::ZERO, Operation::Query(query)).unwrap();
    let sent = session.poll_transmit().unwrap();

    let input = Input::Message { from: sent.to.into(), bytes: &sent.bytes };
    for (_, bytes) in host.handle(Duration::ZERO, input).unwrap().messages {
        session.handle_message(Duration::ZERO, None, &bytes);
    }

    let result = session.poll_completion().unwrap().result;
    assert_matches!(result, Err(ClientError::Refused(Refusal::OtherVersion { .. })));
}

#[test]
fn old_client_learns_the_decision_of_a_new_replica() {
    let config = config(Path::new("unused"));
    let mut session = session_of::<first::List>();

    let outcomes = [0, 1].map(|item| {
        session
            .submit(
                Duration::ZERO,
                Operation::Update(ErasedOp::new::<first::List>(first::Op::Check(item))),
            )
            .unwrap();

        let serial = Serial { incarnation: 0, number: session.state().next - 1 };
        let id = RequestId { client: ClientId(5), serial };
        let decided = Some(ErasedOp::new::<second::List>(second::Op::Check(item.into())));
        let reply = Message::UpdateReply { id, ts: config.membership().zero(), decided };
        let sent = codec_of::<second::List>()
            .for_service_version(1)
            .encode_message(Sender::Replica(ReplicaId(0)), &reply);
        session.handle_message(Duration::ZERO, None, &sent.unwrap());

        let end = session.poll_completion().expect("the client can read the reply");
        end.result.map(drop).map_err(|error| error.to_string())
    });

    assert_eq!(outcomes, [Err("declined, without effect: there is no item 0".into()), Ok(())]);
}
