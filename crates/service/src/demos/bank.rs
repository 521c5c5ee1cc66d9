//! Two bank accounts that show why some updates need consensus. [`BankAccount`] orders its withdrawals and is
//! never overdrawn. [`NaiveAccount`] does not order them, so its replicas can diverge.

use chinwag_proto::service::{AppliedUpdate, Encoding, Order, Service};
use serde::{Deserialize, Serialize};

/// An account that is never overdrawn.
///
/// Deposits are causal, so a single replica can accept them. Withdrawals are [`Order::Forced`]: consensus
/// puts them into one order, and the leader refuses those for which the balance is too low. Every replica
/// then applies the same decisions. Interest is [`Order::Immediate`], which also orders it against deposits,
/// so that all replicas compute it from the same balance.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// # }
/// # use chinwag::{*, services::{BankAccount, BankOp}};
/// let account = BankAccount::with_balance(100);
/// let withdraw = BankOp::Withdraw(80);
/// assert_eq!(account.decide(&[], &withdraw), withdraw);
/// assert_eq!(account.decide(&[withdraw.clone()], &withdraw), BankOp::Refused(80));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BankAccount {
    balance: i64,
}

/// An update of a [`BankAccount`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum BankOp {
    /// Adds an amount to the balance.
    Deposit(u32),
    /// Subtracts an amount, if the balance is high enough.
    Withdraw(u32),
    /// A withdrawal that was refused. It changes nothing.
    Refused(u32),
    /// Adds this percentage of the balance. It is [`Order::Immediate`], because every replica must add it to
    /// the same balance.
    Interest(u8),
}

impl BankAccount {
    /// Returns an account with this balance.
    pub fn with_balance(balance: i64) -> Self {
        Self { balance }
    }
}

impl Service for BankAccount {
    const NAME: &'static str = "bank";
    const ENCODING: Encoding = Encoding::Compact;
    type Op = BankOp;
    type Query = ();
    /// The balance.
    type Answer = i64;

    fn apply(&mut self, update: AppliedUpdate<'_, BankOp>) {
        match *update.op {
            BankOp::Deposit(amount) => self.balance = self.balance.wrapping_add(amount.into()),
            BankOp::Withdraw(amount) => self.balance = self.balance.wrapping_sub(amount.into()),
            BankOp::Refused(_) => {}
            BankOp::Interest(percent) => {
                let interest = i128::from(self.balance) * i128::from(percent) / 100;
                self.balance = self.balance.saturating_add(interest.try_into().unwrap_or(i64::MAX));
            }
        }
    }

    fn order(op: &BankOp) -> Order {
        match op {
            BankOp::Deposit(_) => Order::Causal,
            BankOp::Withdraw(_) | BankOp::Refused(_) => Order::Forced,
            BankOp::Interest(_) => Order::Immediate,
        }
    }

    fn decide(&self, so_far: &[BankOp], op: &BankOp) -> BankOp {
        let amount = |op: &BankOp| match op {
            BankOp::Withdraw(amount) => i64::from(*amount),
            BankOp::Deposit(_) | BankOp::Refused(_) | BankOp::Interest(_) => 0,
        };
        let already_withdrawn: i64 = so_far.iter().map(amount).sum();

        match *op {
            BankOp::Withdraw(wanted) if already_withdrawn + amount(op) > self.balance => {
                BankOp::Refused(wanted)
            }
            _ => op.clone(),
        }
    }

    fn refusal(decided: &BankOp) -> Option<String> {
        matches!(decided, BankOp::Refused(_)).then(|| "the balance is too low".into())
    }

    fn fence() -> Option<BankOp> {
        Some(BankOp::Refused(0))
    }

    fn may_set_deadline(_: &Self::Op) -> bool {
        false
    }

    fn answer(&self, (): &()) -> i64 {
        self.balance
    }
}

/// A deliberately broken account whose withdrawals are causal. It is the textbook example of an operation for
/// which causal order is too weak.
///
/// To refuse a withdrawal, an update must read the balance. Two replicas that apply the same deposit and
/// withdrawal in different orders then disagree forever about the withdrawal. This violates the law of
/// [`Service`] that concurrent updates commute, as the model `bank-naive` shows. [`BankAccount`] is the
/// correct version.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// # }
/// # use chinwag::{*, services::{NaiveAccount, NaiveOp}};
/// # let id = |number| RequestId::in_model(0, number);
/// # let (prev, ts) = (Timestamp::zero(1), Timestamp::zero(1));
/// let run = |ops: [NaiveOp; 2]| {
///     let mut account = NaiveAccount::default();
///     for op in &ops {
///         account.apply(AppliedUpdate { op, id: id(1), prev: &prev, ts: &ts, time_ms: 0 });
///     }
///     account.answer(&())
/// };
/// assert_eq!(run([NaiveOp::Deposit(10), NaiveOp::Withdraw(10)]), 0);
/// assert_eq!(run([NaiveOp::Withdraw(10), NaiveOp::Deposit(10)]), 10);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NaiveAccount {
    balance: u64,
}

/// An update of a [`NaiveAccount`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NaiveOp {
    /// Adds an amount to the balance.
    Deposit(u64),
    /// Subtracts an amount, or does nothing if the balance is too low.
    Withdraw(u64),
}

impl Service for NaiveAccount {
    const ENCODING: Encoding = Encoding::Compact;
    type Op = NaiveOp;
    type Query = ();
    /// The balance.
    type Answer = u64;

    fn apply(&mut self, update: AppliedUpdate<'_, NaiveOp>) {
        self.balance = match update.op {
            NaiveOp::Deposit(amount) => self.balance.saturating_add(*amount),
            NaiveOp::Withdraw(amount) => self.balance.checked_sub(*amount).unwrap_or(self.balance),
        };
    }

    fn answer(&self, (): &()) -> u64 {
        self.balance
    }
}
