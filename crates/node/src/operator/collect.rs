//! Saves the updates that only readers have, before `remove` or `recover` gives up their members.

use super::{CHECK_INTERVAL, CommandError, Environment, Survey};
use crate::{
    host::PROBE_MEMBERS_INTERVAL,
    wire::{GroupReply, GroupRequest},
};
use chinwag_proto::MemberName;
use std::time::Duration;

/// How long a member can get nothing from a reader before the command gives that reader up.
const STALLED_AFTER: Duration = Duration::from_secs(3);

/// Lets a member fetch the records that readers have and no answering member has. Tells the operator of each
/// reader that still has further ones.
pub(super) fn from_readers(
    env: &mut dyn Environment,
    before: &Survey,
    member: MemberName,
) -> Result<(), CommandError> {
    let mut survey = before.clone();
    let deadline = env.now() + PROBE_MEMBERS_INTERVAL;
    if awaits_readers(&survey) {
        env.tell("waits for readers, which can have further updates");
    }
    while env.now() < deadline && awaits_readers(&survey) {
        env.sleep(CHECK_INTERVAL);
        survey.refresh(env);
    }
    // The operator must not give members up because of an old survey.
    if survey.group.changes != before.group.changes
        || survey.has_majority() && !before.has_majority()
    {
        let reason = format!(
            "nothing is removed, because the members are {} by now. Repeat the command",
            survey.listed()
        );
        return Err(CommandError::new(1, reason));
    }

    let mut kept = survey.kept_records();
    for (address, reader_ts) in survey.readers(env) {
        let mut progress = 0;
        let mut deadline = env.now() + STALLED_AFTER;
        while !kept.covers(&reader_ts)
            && env.now() < deadline
            && let Some(reader) = env.look_up(&address)
        {
            let reply = env.ask(&survey, member, GroupRequest::Collect { reader })?;
            if let Some(GroupReply::Holds(replica_ts)) = reply
                && replica_ts.weight() > progress
            {
                progress = replica_ts.weight();
                kept.merge(&replica_ts);
                deadline = env.now() + STALLED_AFTER;
            }
            env.sleep(CHECK_INTERVAL);
        }
        if !kept.covers(&reader_ts) {
            env.tell(&format!(
                "The reader at {address} has updates that {member} cannot fetch, and will drop them. To \
                 keep them, list it in `readers`, and first run `chinwag backup --replica NUMBER`."
            ));
        } else if progress > 0 {
            env.tell(&format!("{member} has fetched the updates of the reader at {address}."));
        }
    }
    Ok(())
}

/// Returns whether the answering members may not know a reader yet: all have just started, or its source has
/// just stopped.
fn awaits_readers(survey: &Survey) -> bool {
    let has_just_stopped = |name| survey.answer_of(name).is_none() && survey.is_heard(name);
    survey.of_members().all(|own| own.is_new_to_readers)
        || survey.members().into_iter().any(has_just_stopped)
}
