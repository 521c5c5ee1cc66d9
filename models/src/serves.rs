//! The services of the models, and their operations.

use crate::{
    application::{Act, Op, Operations, REGISTER},
    user_service::UserOp,
};
use chinwag::{
    Order,
    protocol::ClientId,
    services::{NaiveOp, OrSetOp, Post, StoreOp},
};

/// Which services the models are about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serves {
    /// The value is the order of execution. It has no law: the properties look at sets and orders.
    Transcript,
    /// A counter.
    Counter,
    /// Updates alternate between adding and removing one element.
    Set,
    /// Every update writes one register.
    Registers,
    /// The first update of the model is a post, the others answer it.
    Board,
    /// A letter for each update, repeated as necessary: `d` deposits 10, `w` withdraws 10, and `i` adds
    /// 100 % interest.
    Bank(&'static str),
    /// The first update deposits 10, the second tries to withdraw 10, and the third 5. Withdrawals are
    /// causal.
    NaiveBank,
    /// A service that a user wrote, with the operations of all updates.
    User(&'static [UserOp]),
}

impl Serves {
    /// Whether the service has ordered updates.
    pub fn has_order(self) -> bool {
        match self {
            Self::User(all) => all.iter().any(|op| op.order() != Order::Causal),
            _ => matches!(self, Self::Bank(_)),
        }
    }
}

/// Returns the operation for each tag.
pub(crate) fn operation(serves: Serves) -> Operations {
    Operations::Of(match serves {
        Serves::User(all) => return Operations::User(all),
        Serves::Transcript => |tag| Op { tag, act: Act::Note },
        Serves::Counter => |tag| Op { tag, act: Act::Count(1 << tag) },
        Serves::Set => |tag| {
            let op = if tag % 2 == 0 { OrSetOp::Add } else { OrSetOp::Remove }("x".to_owned());
            Op { tag, act: Act::Set(op) }
        },
        Serves::Registers => |tag| {
            let key = REGISTER.to_owned();
            let value = crate::application::name(tag);
            Op { tag, act: Act::Register(StoreOp::Put { key, value }) }
        },
        Serves::Board => |tag| {
            let text = crate::application::name(tag);
            let first = chinwag::RequestId { front_end: ClientId(0), serial: Default::default() };
            let post = if tag == 0 { Post::new(text) } else { Post::reply(first, text) };
            Op { tag, act: Act::Post(post) }
        },
        Serves::Bank(letters) => return Operations::Bank(letters),
        Serves::NaiveBank => |tag| {
            let amount = 10 / u64::from(tag.max(1));
            let op = if tag == 0 { NaiveOp::Deposit(amount) } else { NaiveOp::Withdraw(amount) };
            Op { tag, act: Act::NaiveBank(op) }
        },
    })
}
