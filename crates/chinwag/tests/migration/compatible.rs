//! Tests new versions of a service that only add fields or variants to its types, and so need no migration.

use super::{codec_of, open, send, value};
use chinwag::{AppliedUpdate, Encoding, ReplicaId, RequestId, Service, Table, testing::Cluster};
use chinwag_node::{
    protocol::{ErasedAnswer, ErasedOp, Message, Update},
    wire::Packet,
};
use chinwag_proto::{Sender, membership::Membership};
use serde::{Deserialize, Serialize};

/// Defines a service that stores notes. The two blocks list the fields of a note and additional operations.
macro_rules! service {
    ($module:ident $version:literal since $since:literal $encoding:ident
     { $($field:tt)* } { $($variant:tt)* }) => {
        mod $module {
            use super::*;

            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            pub struct Note { $($field)* }

            #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
            pub enum Op { Add(Note), $($variant)* }

            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            pub struct Notes { pub all: Table<RequestId, Note>, pub last: Option<Op> }

            impl Service for Notes {
                const NAME: &'static str = "list";
                const VERSION: u32 = $version;
                const COMPATIBLE_SINCE: u32 = $since;
                const ENCODING: Encoding = Encoding::$encoding;
                type Op = Op;
                type Query = ();
                type Answer = Note;

                fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
                    if let Op::Add(note) = update.op {
                        self.all.insert(update.id, note.clone());
                    }
                    self.last = Some(update.op.clone());
                }

                fn answer(&self, (): &()) -> Note {
                    Note::default()
                }

                chinwag::data_fields!(all);
            }
        }
    };
}

service!(first 1 since 1 SelfDescribing { pub size: u8 } { Clear });
service!(grown 3 since 1 SelfDescribing { #[serde(default)] pub stars: u8, pub size: u8 } { Sort, Clear });
service!(without_default 2 since 1 SelfDescribing { pub size: u8, pub stars: u8 } { Clear });
service!(without_variant 2 since 1 SelfDescribing { pub size: u8 } { Sort });
service!(other_type 2 since 1 SelfDescribing { pub size: String } { Clear });
service!(too_late 3 since 2 SelfDescribing { pub size: u8 } { Clear });
service!(compact 1 since 1 Compact { pub size: u8 } { Clear });
service!(appended 2 since 1 Compact { pub size: u8 } { Clear, Sort });
service!(inserted 2 since 1 Compact { pub size: u8 } { Sort, Clear });

/// Returns a directory with this operation in a checkpoint and in the journal.
fn written<S: Service>(op: S::Op) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut host = open::<S>(directory.path(), true).unwrap();
    send::<S>(&mut host, 0, op.clone());
    host.checkpoint().unwrap();
    send::<S>(&mut host, 1, op);
    directory
}

#[test]
fn additions_read_the_stored_data() {
    let directory = written::<first::Notes>(first::Op::Add(first::Note { size: 7 }));

    drop(open::<grown::Notes>(directory.path(), false).unwrap());
    let host = open::<grown::Notes>(directory.path(), false).unwrap();

    let notes: Vec<_> = value::<grown::Notes>(&host).all.values().map(|note| note.size).collect();
    assert_eq!(notes, [7, 7]);
    drop(host);
    assert!(open::<first::Notes>(directory.path(), false).is_err());
}

#[test]
fn other_changes_are_refused_with_their_place() {
    fn reason<S: Service>(directory: &tempfile::TempDir) -> String {
        open::<S>(directory.path(), false).map(drop).unwrap_err().to_string()
    }

    let named = written::<first::Notes>(first::Op::Add(first::Note { size: 7 }));
    let unnamed = written::<compact::Notes>(compact::Op::Clear);

    let cases = [
        (
            reason::<without_default::Notes>(&named),
            "`value.all.value.stars` has no `#[serde(default)]`",
        ),
        (
            reason::<without_variant::Notes>(&named),
            "was `enum Add, Clear`, and is now `enum Add, Sort`",
        ),
        (reason::<other_type::Notes>(&named), "`value.all.value.size` was `u8`, and is now `text`"),
        (reason::<too_late::Notes>(&named), "add `const COMPATIBLE_SINCE: u32 = 1;`"),
        (reason::<appended::Notes>(&named), "`encoding` was `SelfDescribing`"),
        (reason::<inserted::Notes>(&unnamed), "is now `enum Add, Sort, Clear`"),
    ];

    for (reason, expected) in cases {
        assert!(reason.contains(expected), "{reason}");
    }
    assert!(open::<first::Notes>(named.path(), false).is_ok());
    assert!(open::<appended::Notes>(unnamed.path(), false).is_ok());
}

#[test]
fn old_client_updates_and_reads_a_grown_version() {
    let id = chinwag_harness::hosts::request(1);
    let prev = Membership::new(1).zero();
    let op = ErasedOp::new::<first::Notes>(first::Op::Add(first::Note { size: 7 }));
    let update =
        Update { id, period: 0, time_ms: 0, acknowledged: id.serial, prev: prev.clone(), op };
    let answer = ErasedAnswer::new::<grown::Notes>(grown::Note { stars: 5, size: 7 });

    let [old, new] =
        [codec_of::<first::Notes>().with_types(), codec_of::<grown::Notes>().with_types()];
    let request =
        old.encode(Sender::FrontEnd(id.client), &Packet::Message(Message::Update(update))).unwrap();
    let reply = Message::QueryReply { id, ts: prev, answer };
    let reply =
        new.for_service_version(1).encode_message(Sender::Replica(ReplicaId(0)), &reply).unwrap();

    let read =
        [new.decode(&request), old.decode(&reply), codec_of::<too_late::Notes>().decode(&request)];

    let texts = read.map(|packet| format!("{:?}", packet.unwrap().1));
    assert!(texts[0].contains("Add(Note { stars: 0, size: 7 })"), "{texts:#?}");
    assert!(texts[1].contains("Note { size: 7 }"), "{texts:#?}");
    assert!(texts[2].contains("OtherVersion"), "{texts:#?}");
}

#[test]
fn test_cluster_compares_compatible_versions() {
    let old = Cluster::<first::Notes>::new(2);
    let new = old.upgrade::<grown::Notes>(0);

    old.client_at(1).update(first::Op::Add(first::Note { size: 7 })).unwrap();

    new.assert_converged();
    assert_eq!(new.value(1).last, Some(grown::Op::Add(grown::Note { stars: 0, size: 7 })));
}

#[test]
fn new_field_of_an_answer_needs_no_default() {
    macro_rules! counter {
        ($name:ident $version:literal $answer:ident { $($field:ident),* }) => {
            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            struct $answer { $($field: u8),* }

            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            struct $name;

            impl Service for $name {
                const NAME: &'static str = "list";
                const VERSION: u32 = $version;
                const COMPATIBLE_SINCE: u32 = 1;
                type Op = ();
                type Query = ();
                type Answer = $answer;

                fn apply(&mut self, _: AppliedUpdate<'_, ()>) {}

                fn answer(&self, (): &()) -> $answer {
                    $answer::default()
                }
            }
        };
    }

    counter!(Old 1 Short { sum });
    counter!(New 2 Long { sum, count });
    let directory = written::<Old>(());

    assert!(open::<New>(directory.path(), false).is_ok());
}
