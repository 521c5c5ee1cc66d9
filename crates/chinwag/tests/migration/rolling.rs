//! Tests the replicas and clients of an earlier version of a service while others already have the next one.

use chinwag::{
    AppliedUpdate, ClientError, Encoding, MigrateFrom, Migrations, Order, Refusal, Service,
    blocking::Client,
    migrations_from,
    subscription::{Notification, NotificationKind, Since},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};
use std::{assert_matches, time::Duration};

const WAIT: Duration = Duration::from_secs(30);

/// Defines a sum. The blocks list the further fields of an amount, further operations, and further items.
macro_rules! service {
    ($module:ident $version:literal since $since:literal $encoding:ident
     { $($field:tt)* } { $($variant:tt)* } { $($item:tt)* }) => {
        mod $module {
            use super::*;

            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            pub struct Amount { pub units: u32, $($field)* }

            /// `Double` is an ordered update, which the leader turns into `Doubled`.
            #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
            pub enum Op { Add(Amount), Double, Doubled(Amount), $($variant)* }

            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            pub struct Sum(pub u32);

            #[allow(clippy::needless_update, reason = "some versions have further fields")]
            pub fn amount(units: u32) -> Amount {
                Amount { units, ..Amount::default() }
            }

            impl Service for Sum {
                const NAME: &'static str = "sum";
                const VERSION: u32 = $version;
                const COMPATIBLE_SINCE: u32 = $since;
                const ENCODING: Encoding = Encoding::$encoding;
                type Op = Op;
                type Query = ();
                type Answer = Amount;

                fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
                    if let Op::Add(amount) | Op::Doubled(amount) = update.op {
                        self.0 += amount.units;
                    }
                }

                fn answer(&self, (): &()) -> Amount {
                    amount(self.0)
                }

                fn order(op: &Op) -> Order {
                    if matches!(op, Op::Double | Op::Doubled(_)) { Order::Forced } else { Order::Causal }
                }

                fn decide(&self, _: &[Op], _: &Op) -> Op {
                    Op::Doubled(amount(self.0))
                }

                $($item)*
            }
        }
    };
}

service!(compact 1 since 1 Compact {} {} {});
service!(appended 2 since 1 Compact {} { Touch } {});
service!(named 1 since 1 SelfDescribing {} {} {});
service!(with_variant 2 since 1 SelfDescribing {} { Touch } {});
service!(with_field 2 since 1 SelfDescribing { #[serde(default)] pub note: String } {} {});
service!(same_types 2 since 2 SelfDescribing {} {} {
    fn migrations() -> Migrations<Self> {
        migrations_from::<named::Sum, _>()
    }
});
service!(cents 2 since 2 Compact {} {} {
    fn migrations() -> Migrations<Self> {
        migrations_from::<named::Sum, _>()
    }
});

impl MigrateFrom<named::Sum> for cents::Sum {
    fn migrate_value(euros: named::Sum) -> Self {
        Self(100 * euros.0)
    }

    fn migrate_op(op: named::Op) -> cents::Op {
        match op {
            named::Op::Add(euros) => cents::Op::Add(cents::amount(100 * euros.units)),
            named::Op::Double => cents::Op::Double,
            named::Op::Doubled(euros) => cents::Op::Doubled(cents::amount(100 * euros.units)),
        }
    }

    fn migrate_query((): ()) -> Option<()> {
        Some(())
    }

    fn migrate_answer(cents: cents::Amount) -> Option<named::Amount> {
        cents.units.is_multiple_of(100).then(|| named::amount(cents.units / 100))
    }
}

impl MigrateFrom<named::Sum> for same_types::Sum {
    fn migrate_value(old: named::Sum) -> Self {
        Self(old.0)
    }

    fn migrate_op(_: named::Op) -> same_types::Op {
        unreachable!("the old version makes no update")
    }
}

/// Subscribes at the only replica of a new cluster, and then upgrades that replica.
fn subscriber<Old: Service<Query = ()>, New: Service>() -> (Client<Old>, Cluster<New>) {
    let old = Cluster::<Old>::new(1);
    let client = old.client();
    client.subscribe(&(), Since::Now).unwrap();
    assert_eq!(next(&client).unwrap().kind, NotificationKind::Started);

    (client, old.upgrade(0))
}

/// Returns the next notification with an answer.
fn next<S: Service>(client: &Client<S>) -> Result<Notification<S>, ClientError> {
    loop {
        let notification = client.next_notification(WAIT)?.expect("a notification arrives");
        if notification.answer.is_some() {
            return Ok(notification);
        }
    }
}

#[test]
fn old_subscriber_continues_until_a_new_variant() {
    let (subscriber, new) = subscriber::<compact::Sum, appended::Sum>();

    new.client().update(appended::Op::Add(appended::amount(5))).unwrap();
    let known = next(&subscriber).unwrap();
    new.client().update(appended::Op::Touch).unwrap();
    new.client().update(appended::Op::Add(appended::amount(5))).unwrap();

    assert_eq!(*known.updates[0].op, compact::Op::Add(compact::amount(5)));
    assert_eq!(known.answer, Some(compact::amount(5)));
    assert_matches!(next(&subscriber), Err(ClientError::UnreadableAnswer(_)));
}

#[test]
fn old_subscriber_skips_new_fields() {
    let (subscriber, new) = subscriber::<named::Sum, with_field::Sum>();

    new.client()
        .update(with_field::Op::Add(with_field::Amount { units: 5, note: "tip".into() }))
        .unwrap();

    let notification = next(&subscriber).unwrap();
    assert_eq!(*notification.updates[0].op, named::Op::Add(named::amount(5)));
    assert_eq!(notification.answer, Some(named::amount(5)));
}

#[test]
fn old_subscriber_gets_migrated_answers() {
    let (subscriber, new) = subscriber::<named::Sum, cents::Sum>();

    new.client().update(cents::Op::Add(cents::amount(500))).unwrap();
    let Notification { kind, updates, answer, .. } = next(&subscriber).unwrap();
    new.client().update(cents::Op::Add(cents::amount(1))).unwrap();

    assert_eq!((kind, updates, answer), (NotificationKind::TooOld, vec![], Some(named::amount(5))));
    assert_matches!(next(&subscriber), Err(ClientError::Refused(Refusal::OtherVersion { .. })));
}

/// The renewal of a lock needs the outcome, which has its fencing token.
#[test]
fn old_client_gets_an_outcome_that_it_can_read() {
    let (compact_client, _cluster) = subscriber::<compact::Sum, appended::Sum>();
    let (named_client, _cluster) = subscriber::<named::Sum, with_field::Sum>();

    let readable = compact_client.update(compact::Op::Double).unwrap().outcome;
    let with_new_field = named_client.update(named::Op::Double).unwrap().outcome;

    assert_eq!((readable, with_new_field), (Some(compact::Op::Doubled(compact::amount(0))), None));
}

#[test]
fn old_and_new_replicas_form_a_quorum() {
    for (upgraded, down) in [(0, 1), (1, 0), (1, 2)] {
        let old = Cluster::<compact::Sum>::new(3);
        old.upgrade::<appended::Sum>(upgraded);
        old.crash(down);
        old.advance(WAIT);

        let client = old.client_at(upgraded);
        client.update(compact::Op::Add(compact::amount(5))).unwrap();
        client.update(compact::Op::Double).unwrap();
        old.advance(WAIT);

        assert_eq!(old.value(3 - upgraded - down), compact::Sum(10));
    }
}

#[test]
fn old_replica_takes_updates_until_a_new_variant() {
    let old = Cluster::<named::Sum>::new(2);
    let new = old.upgrade::<with_variant::Sum>(0);
    let add = with_variant::Op::Add(with_variant::amount(5));

    for op in [add.clone(), with_variant::Op::Touch, add] {
        new.client_at(0).update(op).unwrap();
        new.advance(WAIT);
    }
    let before_its_upgrade = old.value(1);
    old.upgrade::<with_variant::Sum>(1).assert_converged();

    assert_eq!((before_its_upgrade, new.value(1)), (named::Sum(5), with_variant::Sum(10)));
}

#[test]
fn old_replica_takes_no_update_that_it_would_misread() {
    fn sum_at_the_old_replica<New: Service>(op: New::Op) -> u32 {
        let old = Cluster::<named::Sum>::new(2);
        old.upgrade::<New>(0).client_at(0).update(op).unwrap();
        old.advance(WAIT);
        old.value(1).0
    }

    let with_note = with_field::Op::Add(with_field::Amount { units: 5, note: "tip".into() });
    assert_eq!(sum_at_the_old_replica::<with_field::Sum>(with_note), 0);
    assert_eq!(
        sum_at_the_old_replica::<same_types::Sum>(same_types::Op::Add(same_types::amount(5))),
        0
    );
}
