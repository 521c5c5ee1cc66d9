//! A bulletin board with posts and replies, in which no reply appears before its post.

use chinwag_proto::{AppliedUpdate, Encoding, RequestId, Service};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A bulletin board whose posts are never deleted.
///
/// No reply is shown before its post, and posts of one thread level are shown in an order that
/// every reader sees and that puts causes before effects.
///
/// Updates commute, because posts are only added to a set. Their place in it is given by `prev` and the id,
/// which all records of an update share; which of its timestamps a replica sees first does not matter. A
/// reply to a post that its author cannot have seen is kept and shown when that post arrives.
///
/// A post has the identifier of its update, so a service that contains a board adds one post in each update.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::*;
/// #     pub use chinwag_services::{self as services, *};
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
    posts: BTreeSet<Posted>,
}

/// The update of a [`BulletinBoard`]: a new post.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Post {
    /// The post that it answers, by its [`Shown::id`]. `None` starts a new thread.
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
struct Posted {
    /// The weight of `prev`. A post that the author had seen weighs less, because this `prev` covers its
    /// timestamp, which is greater than its own `prev`. So ascending weight puts causes first.
    weight: u128,
    id: RequestId,
    post: Post,
}

/// A post as shown. Flat, so that no depth of replies can exhaust the stack of the decoder.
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
    /// The posts, each followed by its replies; causes first among the replies to one post.
    type Answer = Vec<Shown>;

    fn apply(&mut self, update: AppliedUpdate<'_, Post>) {
        let weight = update.prev.weight();
        let post = update.op.clone();
        self.posts.insert(Posted { weight, id: update.id, post });
    }

    fn concerns(_: &Post, (): &()) -> Option<bool> {
        Some(true)
    }

    fn may_set_deadline(_: &Self::Op) -> bool {
        false
    }

    fn answer(&self, (): &()) -> Vec<Shown> {
        let mut replies: BTreeMap<Option<RequestId>, Vec<&Posted>> = BTreeMap::new();
        for posted in self.posts.iter().rev() {
            replies.entry(posted.post.reply_to).or_default().push(posted);
        }
        let mut shown = Vec::new();
        // Posts that are still to be shown, the next one last. A post that answers itself is never due.
        let mut due: Vec<(usize, &Posted)> = Vec::new();
        due.extend(replies.remove(&None).into_iter().flatten().map(|posted| (0, posted)));
        while let Some((depth, Posted { id, post, .. })) = due.pop() {
            shown.push(Shown { id: *id, depth, text: post.text.clone() });
            let answers = replies.remove(&Some(*id)).into_iter().flatten();
            due.extend(answers.map(|posted| (depth + 1, posted)));
        }
        shown
    }
}
