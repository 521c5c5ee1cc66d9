//! The mail service of Ladin, Liskov, Shrira and Ghemawat (1992), which uses all three orders of updates:
//! causal, forced and immediate.
//!
//! Sending a letter is a causal update, so any replica accepts it on its own. Adding a user is a forced
//! update, which goes through consensus, because two people must not get the same name. Deleting a user is an
//! immediate update, which is also ordered against all causal updates, so that every replica deletes the same
//! letters. In addition to the paper's features, a user can leave an out-of-office notice that expires.

use chinwag::{
    AppliedUpdate, Order, Service, Table,
    crdt::{DataTable, Expiring, Expiry, Place, Register},
    testing::{Completed, Samples},
};
use serde::{Deserialize, Serialize};
use std::process::ExitCode;

/// Maximum length of the name of a user, in bytes.
const NAME_BYTES_MAX: usize = 100;

/// The maximum number of letters in an answer.
const PAGE_LETTERS: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Mail {
    /// Whether each user still exists. A name is never reused, because its letters could reach a stranger.
    users: Table<String, bool>,
    /// A letter can arrive before its user is added, so the table also has letters to unknown names.
    letters: DataTable<(String, Place), Register<String>>,
    notices: Expiring<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Op {
    Send { user: String, text: String },
    Discard { user: String, letter: Place },
    Away { user: String, notice: String, ttl_ms: u64 },
    AddUser(String),
    DeleteUser(String),
    NameTaken,
    Expire(Expiry),
    Fence,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Mailbox {
    /// The latest letters, the newest one first.
    letters: Vec<(Place, String)>,
    notice: Option<String>,
}

impl Service for Mail {
    const NAME: &'static str = "mail";
    type Op = Op;
    /// The name of a user.
    type Query = String;
    type Answer = Option<Mailbox>;

    fn validate(op: &Op) -> Result<(), String> {
        match op {
            Op::Send { user, .. }
            | Op::Discard { user, .. }
            | Op::Away { user, .. }
            | Op::AddUser(user)
            | Op::DeleteUser(user)
                if user.len() > NAME_BYTES_MAX =>
            {
                Err(format!("a name has at most {NAME_BYTES_MAX} bytes"))
            }
            _ => Ok(()),
        }
    }

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        match update.op.clone() {
            Op::Send { user, text } => {
                self.letters.change((user, Place::end(update)), |row| row.set(update, text));
            }
            Op::Discard { user, letter } => self.letters.remove(update, (user, letter)),
            Op::Away { user, notice, ttl_ms } => {
                self.notices.set(update, user, notice, Some(ttl_ms))
            }
            Op::AddUser(user) => _ = self.users.insert(user, true),
            Op::DeleteUser(user) => {
                let keys: Vec<_> =
                    self.letters.with_prefix(&user).map(|(key, _)| key.into_owned()).collect();
                for key in keys {
                    self.letters.remove(update, key);
                }

                self.notices.remove(update, &user);
                self.users.insert(user, false);
            }
            Op::Expire(expiry) => self.notices.expire(update, &expiry),
            Op::NameTaken | Op::Fence => {}
        }
    }

    fn decide(&self, so_far: &[Op], op: &Op) -> Op {
        match op {
            Op::AddUser(user) if self.users.contains_key(user) || so_far.contains(op) => {
                Op::NameTaken
            }
            _ => op.clone(),
        }
    }

    fn answer(&self, user: &String) -> Option<Mailbox> {
        self.users.get(user).filter(|exists| **exists)?;
        let rows = self.letters.with_prefix(user).rev().take(PAGE_LETTERS);

        let letters = rows.filter_map(|(key, row)| Some((key.1.clone(), row.latest()?.clone())));
        Some(Mailbox { letters: letters.collect(), notice: self.notices.get(user) })
    }

    // The macro tells chinwag which fields are tables and CRDTs. The methods after it declare the order of
    // each operation, and which operations only a replica may create.
    chinwag::data_fields!(users, letters, notices);

    fn order(op: &Op) -> Order {
        match op {
            Op::Send { .. } | Op::Discard { .. } | Op::Away { .. } | Op::Expire(_) => Order::Causal,
            Op::AddUser(_) | Op::NameTaken | Op::Fence => Order::Forced,
            Op::DeleteUser(_) => Order::Immediate,
        }
    }

    fn refusal(decided: &Op) -> Option<String> {
        (*decided == Op::NameTaken).then(|| "the name is taken".into())
    }

    fn is_decision(op: &Op) -> bool {
        matches!(op, Op::NameTaken | Op::Expire(_))
    }

    fn fence() -> Option<Op> {
        Some(Op::Fence)
    }

    fn expiry(&self, now_ms: u64) -> Option<Op> {
        self.notices.expiry(now_ms).map(Op::Expire)
    }

    fn recent_expiry(&self, recent: chinwag::Recent) -> Option<Op> {
        self.notices.recent_expiry(recent).map(Op::Expire)
    }

    fn reads_overdue(&self, user: &String, now_ms: u64) -> bool {
        self.notices.is_overdue(user, now_ms)
    }

    fn samples() -> Samples<Self> {
        let operations = |mail: &Self| {
            let user = || "ann".to_owned();
            let first = mail.letters.keys().next().map(|key| key.1.clone());
            let mut operations = vec![
                Op::Send { user: user(), text: "hello".into() },
                Op::Away { user: user(), notice: "back soon".into(), ttl_ms: 60_000 },
                Op::AddUser(user()),
                Op::DeleteUser(user()),
            ];
            operations.extend(first.map(|letter| Op::Discard { user: user(), letter }));
            operations
        };

        Samples::new().operations(operations).queries(["ann".into()]).finally(
            "a letter stays until an update that has seen it removes it",
            |mail, updates| {
                let is_kept = |letter: &&Completed<Op>| {
                    !updates.iter().any(|later| match &later.op {
                        Op::Discard { letter: place, .. } => {
                            place.to_string().ends_with(&letter.id.to_string())
                        }
                        Op::DeleteUser(_) => later.has_seen(letter),
                        _ => false,
                    })
                };

                let sent = updates.iter().filter(|update| matches!(update.op, Op::Send { .. }));
                sent.filter(is_kept).count() == mail.letters.len()
            },
        )
    }
}

fn main() -> ExitCode {
    chinwag_cli::run::<Mail>()
}
