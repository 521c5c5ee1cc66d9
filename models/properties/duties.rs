//! Properties of a single step: each is judged where the step is taken (`party/client_duties.rs`,
//! `party/manager_duties.rs`), and a node remembers that it broke one.

use crate::{party::broken, view::View};

macro_rules! kept {
    ($($(#[$doc:meta])* $name:ident => $promise:ident;)*) => {
        $($(#[$doc])* pub fn $name(view: &View<'_>) -> bool { kept_by_all(view, broken::$promise) })*
    };
}

kept! {
    /// A client acknowledges all requests before its oldest open one, and no others.
    acknowledges_exactly => ACKNOWLEDGED;
    /// A request keeps its number, its dependencies and its content until it is answered.
    requests_stay_the_same => SAME_REQUEST;
    /// A request goes to as many replicas as it should, and to the next ones if no reply comes.
    requests_go_where_they_should => RETRIED;
    /// Each reply reaches the client once.
    replies_are_reported_once => REPORTED;
    /// No request waits that could be sent, and none overtakes one that it builds on.
    requests_wait_for_replies_only => NEEDLESS_WAIT;
    /// The timestamp of a session contains exactly the timestamps of its replies.
    sessions_cover_their_replies => SEEN;
    /// A request is answered at once, waits, or is refused for the reason that is true.
    replies_are_due => REPLIED;
    /// An identifier leaves the deduplication table when a record that acknowledges it is discarded, and only
    /// then.
    acknowledged_ids_are_forgotten => FORGOT;
    /// Client requests never exceed a limit.
    limits_are_kept => LIMIT;
    /// A timer runs for each peer and each open request, and for nothing else.
    timers_run => TIMERS;
    /// Gossip carries the records that its receiver may lack, and no others.
    gossip_is_exact => GOSSIP;
    /// A message that is too long for a datagram loses nothing when it is cut.
    fragments_are_faithful => FRAGMENTS;
    /// A replica accepts gossip up to the first gap.
    gossip_is_heard => HEARD;
    /// A replica whose peers or clients know more of its updates than it does says so.
    loss_is_reported => LOSS;
    /// A missing update is requested, and sent after a request.
    missing_updates_are_fetched => PULL;
    /// A full batch does not wait for a timer.
    batches_are_sent => BATCH;
    /// No record stays in a log that everyone is known to hold.
    logs_are_collected => COLLECTED;
}

/// Returns whether no node has violated this duty, including replicas that have lost their state since.
fn kept_by_all(view: &View<'_>, promise: u32) -> bool {
    kept(view, promise) && view.lost.iter().all(|(_, m)| m.broken & promise == 0)
}

/// Returns whether no client or serving replica has violated this duty.
pub(super) fn kept(view: &View<'_>, promise: u32) -> bool {
    let managers = view.managers.iter().map(|(_, m)| m.broken);
    managers.chain(view.clients.iter().map(|c| c.broken)).all(|broken| broken & promise == 0)
}
