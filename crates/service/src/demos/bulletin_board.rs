//! A bulletin board with posts and replies, in which no reply appears before its post.

use chinwag_proto::{
    causal::RequestId,
    service::{AppliedUpdate, Encoding, Service},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A bulletin board whose posts are never deleted.
///
/// No reply is shown before its post. All clients see the replies to one post in the same order, in which
/// each reply follows those that its author had seen.
///
/// Updates commute, because posts are only added to a sorted set. The sort key consists of the update's
/// dependencies (`prev`) and its identifier. Unlike the timestamp, both stay the same if the client retries
/// at another replica. A reply that arrives before its post is kept, and shown once the post arrives.
///
/// A post is identified by its update, so a service that embeds a board must add at most one post per update.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// # }
/// # use chinwag::{*, services::{BulletinBoard, Post}};
/// # let id = |number| RequestId::in_model(0, number);
/// # let [nothing, ts1, ts2] = [[0], [1], [2]].map(Timestamp::from_iter);
/// let mut board = BulletinBoard::default();
/// let [lost, found] = [Post::new("Lost: my dog"), Post::reply(id(1), "It is here")];
/// board.apply(AppliedUpdate { op: &lost, id: id(1), prev: &nothing, ts: &ts1, time_ms: 0 });
/// board.apply(AppliedUpdate { op: &found, id: id(2), prev: &ts1, ts: &ts2, time_ms: 0 });
///
/// let shown = board.answer(&());
/// assert_eq!((shown[0].depth, &*shown[0].text), (0, "Lost: my dog"));
/// assert_eq!((shown[1].depth, &*shown[1].text), (1, "It is here"));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BulletinBoard {
    posts: BTreeSet<StoredPost>,
}

/// The update of a [`BulletinBoard`]: a new post.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Post {
    /// The [`Shown::id`] of the post to which this one replies. `None` starts a new thread.
    pub reply_to: Option<RequestId>,
    /// The text.
    pub text: String,
}

impl Post {
    /// Opens a thread.
    pub fn new(text: impl Into<String>) -> Self {
        Self { reply_to: None, text: text.into() }
    }

    /// Answers a post.
    pub fn reply(to: RequestId, text: impl Into<String>) -> Self {
        Self { reply_to: Some(to), text: text.into() }
    }
}

/// A stored post. The derived `Ord` is the order of display.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct StoredPost {
    /// The sum of the entries of the update's `prev`. Every post that the author had seen has a smaller
    /// weight, because this `prev` covers that post's timestamp, which exceeds that post's own `prev`.
    /// Sorting by weight therefore puts causes first.
    weight: u128,
    id: RequestId,
    post: Post,
}

/// A post in the answer to a query. The answer is a flat list rather than a tree, so that deeply nested
/// replies cannot overflow the decoder's stack.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Shown {
    /// The identifier of the post, for replies.
    pub id: RequestId,
    /// The nesting level of the post in its thread.
    pub depth: usize,
    /// The text.
    pub text: String,
}

impl Service for BulletinBoard {
    const NAME: &str = "board";
    const ENCODING: Encoding = Encoding::Compact;
    type Op = Post;
    type Query = ();
    /// All posts, each followed by its replies in causal order.
    type Answer = Vec<Shown>;

    fn apply(&mut self, update: AppliedUpdate<'_, Post>) {
        let weight = update.prev.weight();
        let post = update.op.clone();
        self.posts.insert(StoredPost { weight, id: update.id, post });
    }

    fn concerns(_: &Post, (): &()) -> Option<bool> {
        Some(true)
    }

    fn may_set_deadline(_: &Self::Op) -> bool {
        false
    }

    fn answer(&self, (): &()) -> Vec<Shown> {
        let mut replies: BTreeMap<Option<RequestId>, Vec<&StoredPost>> = BTreeMap::new();
        for posted in self.posts.iter().rev() {
            replies.entry(posted.post.reply_to).or_default().push(posted);
        }

        let mut shown = Vec::new();
        // Traverse the threads depth first. A post that replies to itself is never reached.
        let mut stack: Vec<(usize, &StoredPost)> = Vec::new();
        stack.extend(replies.remove(&None).into_iter().flatten().map(|posted| (0, posted)));
        while let Some((depth, StoredPost { id, post, .. })) = stack.pop() {
            shown.push(Shown { id: *id, depth, text: post.text.clone() });
            let children = replies.remove(&Some(*id)).into_iter().flatten();
            stack.extend(children.map(|posted| (depth + 1, posted)));
        }
        shown
    }
}
