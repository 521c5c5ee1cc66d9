//! Tests services that keep their rows in a `Table` on disk: migrations of these rows, and checkpoints when
//! small operations create large rows.

use super::{open, send};
use chinwag::{AppliedUpdate, MigrateFrom, Service, Table, Tables};
use chinwag_proto::service::Migrations;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::Path};

/// Defines a service that stores a row for each number that it gets.
macro_rules! service {
    ($name:ident $version:literal: $rows:ty = $row:expr; $($methods:tt)*) => {
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(rename = "Numbers")]
        struct $name {
            rows: $rows,
        }

        impl Service for $name {
            const NAME: &'static str = "list";
            const VERSION: u32 = $version;
            type Op = u8;
            type Query = ();
            type Answer = String;

            fn apply(&mut self, update: AppliedUpdate<'_, u8>) {
                self.rows.insert(*update.op, $row(*update.op));
            }

            fn answer(&self, (): &()) -> String {
                format!("{:?}", self.rows.values().collect::<Vec<_>>())
            }

            $($methods)*
        }
    };
}

service!(InMemory 1: BTreeMap<u8, u16> = u16::from;);

service!(OnDisk 1: Table<u8, u16> = u16::from;
    fn tables(&mut self, tables: &mut Tables<'_>) {
        tables.add("rows", &mut self.rows);
    }
);

service!(Texts 2: Table<u8, String> = |number| format!("new {number}");
    fn tables(&mut self, tables: &mut Tables<'_>) {
        tables.add("rows", &mut self.rows);
    }

    fn migrations() -> Migrations<Self> {
        chinwag::migrations_from::<OnDisk, _>()
    }
);

impl MigrateFrom<OnDisk> for Texts {
    fn migrate_value(old: OnDisk) -> Self {
        Self { rows: old.rows.map_values(|number| format!("old {number}")) }
    }

    fn migrate_op(old: u8) -> u8 {
        old
    }
}

/// Starts a replica, and adds one row before a checkpoint and one after it. Returns all rows.
fn extend<S: Service<Op = u8, Query = (), Answer = String>>(path: &Path, first: u8) -> String {
    let mut host = open::<S>(path, first == 0).unwrap();
    send::<S>(&mut host, first.into(), first);
    host.checkpoint().unwrap();
    send::<S>(&mut host, (first + 1).into(), first + 1);
    host.state().durable.value().get::<S>().answer(&())
}

#[test]
fn table_replaces_a_map_without_a_migration_but_not_the_reverse() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    extend::<InMemory>(path, 0);

    assert_eq!(extend::<OnDisk>(path, 2), "[0, 1, 2, 3]");

    let reason = open::<InMemory>(path, false).map(drop).unwrap_err().to_string();
    assert!(reason.contains("which `Service::tables` does not name"), "{reason}");
    assert_eq!(extend::<OnDisk>(path, 4), "[0, 1, 2, 3, 4, 5]");
}

#[test]
fn migration_converts_each_row_once() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    extend::<OnDisk>(path, 0);

    drop(open::<Texts>(path, false).unwrap());

    assert_eq!(extend::<Texts>(path, 2), r#"["old 0", "old 1", "new 2", "new 3"]"#);
}

service!(Pages 1: Table<u8, String> = |_| "x".repeat(1 << 20);
    fn tables(&mut self, tables: &mut Tables<'_>) {
        tables.add("rows", &mut self.rows);
    }
);

#[test]
fn short_operations_that_make_large_rows_cause_a_checkpoint() {
    let directory = tempfile::tempdir().unwrap();
    let mut host = open::<Pages>(directory.path(), true).unwrap();
    let has_begun = |number: u8| {
        send::<Pages>(&mut host, number.into(), number);
        directory.path().join("journal.2").exists()
    };

    let rows = (0..60).position(has_begun);

    assert!(rows.is_some_and(|rows| rows > 20), "{rows:?}");
}
