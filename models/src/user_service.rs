//! The operations and values of a user's service, without their types. `user.rs` registers the service.

use chinwag::{AppliedUpdate, Order, Timestamp};
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    sync::{PoisonError, RwLock},
};

/// An operation of a user's service: a place in the list of operations of a model.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UserOp {
    pub(crate) model: u16,
    pub(crate) place: u16,
}

/// A value of a user's service.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UserValue {
    model: u16,
    bytes: Vec<u8>,
}

/// The interface between the models and a user's service.
pub(crate) trait Subject: Send + Sync {
    fn name(&self) -> &str;
    fn places(&self) -> &'static [UserOp];
    fn start(&self) -> Vec<u8>;
    fn apply(&self, value: &[u8], place: u16, update: AppliedUpdate<'_, ()>) -> Vec<u8>;
    fn merge_duplicate(&self, value: &[u8], place: u16, update: AppliedUpdate<'_, ()>) -> Vec<u8>;
    fn settled(&self, value: &[u8], everywhere: &Timestamp) -> Vec<u8>;
    fn show(&self, value: &[u8]) -> String;
    fn violated(&self, value: &[u8]) -> Option<&str>;
    fn order(&self, place: u16) -> Order;
    fn decide(&self, value: &[u8], so_far: &[u16], place: u16) -> u16;
    fn op(&self, place: u16) -> String;
}

/// The services of all user models of this process. A model is known by its place here.
pub(crate) static SUBJECTS: RwLock<Vec<&'static dyn Subject>> = RwLock::new(Vec::new());

fn subject(model: u16) -> &'static dyn Subject {
    let all = SUBJECTS.read().unwrap_or_else(PoisonError::into_inner);
    all[usize::from(model)]
}

/// Returns the operations of the user's model with this name.
pub(crate) fn operations(name: &str) -> Option<&'static [UserOp]> {
    let all = SUBJECTS.read().unwrap_or_else(PoisonError::into_inner);
    all.iter().find(|subject| subject.name() == name).map(|subject| subject.places())
}

impl UserOp {
    /// Returns the initial value of its service.
    pub fn start(self) -> UserValue {
        UserValue { model: self.model, bytes: subject(self.model).start() }
    }

    /// Returns the order that the operation needs.
    pub fn order(self) -> Order {
        subject(self.model).order(self.place)
    }
}

impl UserValue {
    /// Applies an operation.
    pub fn apply(&mut self, op: UserOp, update: AppliedUpdate<'_, ()>) {
        self.bytes = subject(self.model).apply(&self.bytes, op.place, update);
    }

    /// Decides an ordered operation after these earlier ones.
    pub fn decide(&self, so_far: &[UserOp], op: UserOp) -> UserOp {
        let so_far: Vec<_> = so_far.iter().map(|op| op.place).collect();
        let place = subject(self.model).decide(&self.bytes, &so_far, op.place);
        UserOp { place, ..op }
    }

    /// Passes on a further timestamp of an applied operation.
    pub fn merge_duplicate(&mut self, op: UserOp, update: AppliedUpdate<'_, ()>) {
        self.bytes = subject(self.model).merge_duplicate(&self.bytes, op.place, update);
    }

    /// Passes on the updates that every replica has applied.
    pub fn settled(&mut self, everywhere: &Timestamp) {
        self.bytes = subject(self.model).settled(&self.bytes, everywhere);
    }

    /// Returns the answers to the queries of the model.
    pub fn show(&self) -> String {
        subject(self.model).show(&self.bytes)
    }

    /// Returns the name of a property of the service that the value violates.
    pub fn violated(&self) -> Option<&'static str> {
        subject(self.model).violated(&self.bytes)
    }
}

impl fmt::Debug for UserOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&subject(self.model).op(self.place))
    }
}

impl fmt::Debug for UserValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.show())
    }
}
