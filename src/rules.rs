//! The table through which seeded bugs change single decisions of the protocol.
//!
//! A check that cannot fail proves nothing, so the models also run deliberately broken protocols. For
//! example, a handler asks `rules.is_quorum(votes, voters)` instead of comparing the numbers itself, and one
//! seeded bug replaces this function by one that accepts too few votes. That is the only purpose of
//! the table: a deployed replica always follows [`STANDARD`].
//!
//! Each subject defines its decisions in its own `rules.rs`. [`causal`](crate::causal) has none, so that it
//! reads like the textbook.

use crate::{membership::MembershipRules, node::NodeRules, ordered::OrderedRules};

/// All replaceable decisions. Each of them is also a method of this type.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// The decisions about limits, subscriptions and audits.
    pub node: NodeRules,
    /// The decisions about members, snapshots and read replicas.
    pub membership: MembershipRules,
    /// The decisions about consensus and ordered updates.
    pub ordered: OrderedRules,
}

/// The rules of the correct protocol.
pub const STANDARD: Rules = Rules {
    node: NodeRules::STANDARD,
    membership: MembershipRules::STANDARD,
    ordered: OrderedRules::STANDARD,
};

/// A replica's knowledge of the identifier of an arriving update.
#[derive(Clone, Copy, Debug)]
pub struct UpdateKnowledge {
    /// The client has said that it will never retry the update.
    pub finished: bool,
    /// The value contains the effect of the update.
    pub executed: bool,
    /// The log has a record of the update that is blocked on missing dependencies.
    pub waiting: bool,
}

/// Turns a list of functions into one part of [`Rules`]: a struct of function pointers, its correct value,
/// and a method of `Rules` that calls each pointer.
macro_rules! rules {
    (
        $field:ident: $part:ident;
        $($(#[$doc:meta])* fn $name:ident($($arg:ident: $type:ty),* $(,)?) $(-> $result:ty)? $body:block)*
    ) => {
        /// This module's part of the [`Rules`](crate::Rules).
        #[derive(Clone, Copy, Debug)]
        pub struct $part {
            $($(#[$doc])* pub $name: fn($($arg: $type),*) $(-> $result)?,)*
        }

        impl $part {
            // Some arguments are only used by seeded bugs.
            pub(crate) const STANDARD: Self = Self { $($name: |$($arg),*| { $(let _ = &$arg;)* $body },)* };
        }

        impl $crate::Rules {
            $($(#[$doc])* pub fn $name(&self, $($arg: $type),*) $(-> $result)? {
                (self.$field.$name)($($arg),*)
            })*
        }
    };
}
pub(crate) use rules;
