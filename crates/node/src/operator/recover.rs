//! `chinwag recover`: lets the members that are left continue without a majority that is gone for good.
//!
//! One survivor, the *keeper*, gets the records of the others and begins a timeline. The others then join it.

use super::{
    CHECK_INTERVAL, CommandError, Environment, MEMBERS_NOTICE_WITHIN, Remedy, Survey, collect,
    texts,
};
use crate::wire::{Description, GroupRequest};
use chinwag_proto::{GroupAction, GroupCommand, MemberName, Timeline};
use std::time::Duration;

/// The command that gives up all members that do not answer.
#[derive(Clone, Copy, Debug)]
pub struct Recover {
    /// The member whose value stays. With `None`, the command chooses the one with the best data.
    pub keeper: Option<MemberName>,
    /// How long to wait for the outcome.
    pub patience: Duration,
}

impl Recover {
    /// Begins a timeline, and returns a survey in which all survivors are its members.
    pub fn run(
        &self,
        env: &mut dyn Environment,
        mut survey: Survey,
    ) -> Result<Survey, CommandError> {
        survey.check_one_cluster()?;
        let survivors = survey.answering();
        let mut lost = survey.members();
        lost.retain(|name| !survivors.contains(name));
        if lost.is_empty() && survey.group.timeline() != Timeline::FIRST {
            return Ok(survey);
        }
        if survey.has_majority() {
            let reason = "a majority of the members can vote, so `chinwag remove` works";
            return Err(refusal(reason, &survey).recommending(Remedy::Remove));
        }
        let keeper = self.choose_keeper(&survey)?;
        confirm(env, &survey, keeper, &lost)?;

        // A member can run although this command does not reach it.
        let began = env.now();
        while let Some(heard) = lost.iter().find(|name| survey.is_heard(**name)) {
            if env.now() - began >= MEMBERS_NOTICE_WITHIN {
                let reason =
                    format!("{heard} still runs. Repeat the command where it reaches {heard}");
                return Err(refusal(&reason, &survey));
            }
            env.sleep(CHECK_INTERVAL);
            survey.refresh(env);
        }

        let leaves = |own: &Description| matches!(own.leave, Some(GroupAction::Leave { .. }));
        let stays =
            |name: &&MemberName| **name == keeper || !survey.answer_of(**name).is_some_and(leaves);
        let mut recovery = Recovery {
            keeper,
            members: survivors.iter().filter(stays).count(),
            survivors,
            old: survey.group.timeline(),
            new: env.new_timeline()?,
            may_have_begun: false,
        };
        let began = env.now();
        while let Some(step) = recovery.advance(env, &survey)? {
            if env.now() - began >= self.patience {
                return Err(CommandError::new(3, format!("the recovery is not finished: {step}")));
            }
            env.sleep(CHECK_INTERVAL);
            survey.refresh(env);
        }
        Ok(survey)
    }

    fn choose_keeper(&self, survey: &Survey) -> Result<MemberName, CommandError> {
        let rank = |name: &MemberName| {
            let own = survey.answer_of(*name)?;
            Some((!own.is_outvoted, own.group.epoch, own.replica_ts.weight()))
        };
        let best =
            survey.members().into_iter().rev().max_by_key(rank).expect("a group has a member");
        let keeper = self.keeper.unwrap_or(best);
        if !survey.answering().contains(&keeper) {
            return Err(refusal(&format!("{keeper} does not answer as a member"), survey));
        }
        Ok(keeper)
    }
}

/// States the losses, and asks the operator to accept them.
fn confirm(
    env: &mut dyn Environment,
    survey: &Survey,
    keeper: MemberName,
    lost: &[MemberName],
) -> Result<(), CommandError> {
    let survivors = texts(&survey.answering()).join(", ");
    let lost = texts(lost).join(", ");
    env.tell(&format!(
        "This keeps {survivors}, and removes {lost} for good. Updates that only the removed members \
         have are lost, including acknowledged ordered updates, and sessions that have seen them get \
         an error. Locks that they have granted are free again, so stop their holders first. If the \
         removed members still run, there are two clusters until they reach a survivor."
    ));
    collect::from_readers(env, survey, keeper)?;
    let own = survey.answer_of(keeper).expect("the keeper has answered");
    if own.is_outvoted {
        env.tell(&format!(
            "An audit has outvoted the value of {keeper}, and all members will get it."
        ));
    }
    env.confirm(&format!("Remove {lost}?")).map_err(|reason| refusal(reason, survey))
}

/// A recovery that the operator has confirmed.
struct Recovery {
    keeper: MemberName,
    survivors: Vec<MemberName>,
    /// The number of members in the end.
    members: usize,
    old: Timeline,
    new: Timeline,
    /// Whether the keeper was asked to begin the timeline.
    may_have_begun: bool,
}

impl Recovery {
    /// Sends the requests that are due. Returns the unfinished step with its remedy, if there is one.
    fn advance(
        &mut self,
        env: &mut dyn Environment,
        survey: &Survey,
    ) -> Result<Option<String>, CommandError> {
        let keeper = self.keeper;
        if survey.group.timeline() != self.old {
            let step = format!(
                "the members are {}, and the other survivors have yet to join. See their logs",
                survey.listed()
            );
            return Ok((survey.answering().len() < self.members).then_some(step));
        }
        if self.may_have_begun && survey.answer_of(keeper).is_none() {
            return Ok(Some(format!(
                "{keeper} does not answer, and may have begun the new timeline. Start it now. If you \
                 continue without it, never start its data directory again: it would end the other members"
            )));
        }
        if survey.has_majority() {
            let reason = "a majority has returned during the recovery. See `chinwag members`";
            return Err(CommandError::new(3, reason));
        }
        let Some(kept) = survey.answer_of(keeper) else {
            return Ok(Some(format!("{keeper} does not answer. Repeat the command")));
        };
        let mut submit = |to, own: &Description, action| {
            let command = GroupCommand { changes: own.group.changes, action };
            env.ask(survey, to, GroupRequest::Submit(self.old, command))
        };
        for name in self.survivors.iter().copied().filter(|name| *name != keeper) {
            match survey.answer_of(name) {
                Some(own) if own.leave.is_none() => drop(submit(name, own, GroupAction::HandOver)?),
                // A survivor records updates again if it still enters a later group.
                Some(own)
                    if own.group.changes == survey.group.changes
                        && kept.replica_ts.covers(&own.replica_ts) =>
                {
                    continue;
                }
                Some(_) | None => {}
            }
            return Ok(Some(format!(
                "{name} takes no updates until {keeper} has all of its earlier ones. Check that they reach \
                 each other, or stop {name} to give these up. Then repeat the command"
            )));
        }
        self.may_have_begun = true;
        let kept_keys = self
            .survivors
            .iter()
            .filter_map(|name| kept.group.entries.get(name.id.index())?.key)
            .collect();
        submit(keeper, kept, GroupAction::Recover { timeline: self.new, kept_keys })?;
        Ok(Some(format!(
            "{keeper} has not begun the new timeline. See its log, and repeat the command"
        )))
    }
}

fn refusal(reason: &str, survey: &Survey) -> CommandError {
    CommandError::new(
        1,
        format!("nothing is recovered: {reason}. The members are {}", survey.listed()),
    )
}
