//! Implements `chinwag remove`, which takes a member out of the cluster configuration.
//!
//! A member that answers *leaves*: it hands its updates over first, so nothing is lost. A silent member is
//! *removed as lost* by the others. That gives up the updates which only it has, so the operator must confirm
//! it.

use super::{
    BUSY_TIMEOUT, ClusterView, CommandError, EXIT_FAILED, EXIT_OUTCOME_UNKNOWN, Environment,
    MEMBERS_NOTICE_WITHIN, back_off, to_strings,
};
use crate::wire::{ConfigurationReply, ConfigurationRequest};
use chinwag_proto::{
    causal::Timestamp,
    membership::{
        ChangeRefusal, Configuration, ConfigurationAction, ConfigurationCommand, MemberName,
        Timeline,
    },
};
use std::time::Duration;
use tracing::debug;

/// How long the command runs before it starts to print which step it is waiting for.
const PROGRESS_SHOWN_AFTER: Duration = Duration::from_millis(500);

/// The command that removes a member: gracefully if it answers, and otherwise as lost.
#[derive(Clone, Copy, Debug)]
pub struct Remove {
    /// The present or former member.
    pub name: MemberName,
    /// How long to wait for the outcome.
    pub timeout: Duration,
}

impl Remove {
    /// Removes the member, and waits until a quorum of the remaining members has confirmed that. Returns the
    /// final cluster view.
    ///
    /// Fails if the members refuse, if the operator does not accept a possible loss of data, or after the
    /// timeout.
    pub fn run(
        &self,
        env: &mut dyn Environment,
        view: ClusterView,
    ) -> Result<ClusterView, CommandError> {
        view.check_one_cluster()?;
        if view.members().contains(&self.name) {
            self.check(env, &view)?;
        }
        Removal::new(env.now(), self, &view).finish(env, view)
    }

    /// Refuses a removal that cannot succeed, and asks the operator to confirm one that can lose data.
    fn check(&self, env: &mut dyn Environment, view: &ClusterView) -> Result<(), CommandError> {
        let name = self.name;
        let address = view.address_of(name);
        let refused = |reason: &str| {
            CommandError::new(EXIT_FAILED, format!("{name} is not removed: {reason}"))
        };
        let others: Vec<_> = view.members().into_iter().filter(|other| *other != name).collect();
        // A member is outvoted if the digest of its data differs from that of most members.
        let has_bad_data = |other: &MemberName| {
            view.answer_of(*other).is_some_and(|answer| answer.is_outvoted || answer.is_damaged)
        };

        let awaits_data =
            |member: &MemberName| view.answer_of(*member).is_some_and(|answer| answer.awaits_data);
        if let Some(damaged) = view.members().into_iter().find(awaits_data) {
            return Err(refused(&format!(
                "{damaged} has damaged data, and cannot vote. Wait until it has installed a snapshot, or \
                 stop it if it cannot get one. Then retry the command"
            )));
        }

        // A member can reach peers that this command does not.
        let hears_quorum =
            view.answer_of(name).is_some_and(|answer| 2 * answer.heard.len() >= others.len());
        let mut latest = view.clone();
        if !hears_quorum && !latest.confirm_quorum(env) {
            return Err(latest.no_quorum_error(&format!("{name} is not removed")));
        }

        match view.answer_of(name) {
            Some(_) if !others.is_empty() && others.iter().all(has_bad_data) => Err(refused(
                "only outvoted or damaged members would remain. Add a member first. To keep an outvoted \
                 value, stop all members, and use `chinwag restore` with its data directory",
            )),
            Some(_) => Ok(()),
            None if view.is_busy(name) => Err(refused(&format!(
                "it is running, but {}. Reduce its load, or raise --timeout-ms above {}, so that it can hand \
                 over its updates. If it hangs for good, stop it or switch its machine off first",
                if view.has_slow_disk(name) { "its disk is slow" } else { "too busy to answer" },
                BUSY_TIMEOUT.as_millis()
            ))),
            None => {
                env.tell(&format!(
                    "{name} does not answer at {address}. If it can start again, start it, and nothing is \
                     lost. Otherwise, updates that only {name} has are lost for good, even if it has \
                     acknowledged them, and sessions that have seen them get an error. Ordered updates are \
                     safe, and so are those that several replicas have acknowledged (`ack_replicas`)."
                ));
                self.report_read_replicas(env, view);
                env.confirm(&format!("Remove {name}?")).map_err(refused)
            }
        }
    }

    /// Tells the operator which read replicas have updates from the silent member that no answering member
    /// has.
    fn report_read_replicas(&self, env: &mut dyn Environment, view: &ClusterView) {
        let name = self.name;
        let kept = view.kept_records().get(name.id);
        for (address, read_replica) in view.fetch_read_replicas(env) {
            let count = read_replica.replica_ts.get(name.id).saturating_sub(kept);
            if count > 0 {
                env.tell(&format!(
                    "The read replica at {address} has {count} such updates of {name}. It will stop, and \
                     keep its data directory for `chinwag dump`."
                ));
            }
        }
    }
}

/// The progress of one removal.
struct Removal {
    name: MemberName,
    /// The command, which is the same in all retries. It names the configuration that it is based on, so it
    /// has no effect after another operator's reconfiguration.
    command: ConfigurationCommand,
    timeline: Timeline,
    /// Whether the member is removed as lost, instead of leaving gracefully.
    is_lost: bool,
    began: Duration,
    timeout: Duration,
    /// The number of requests that were refused or unanswered. It selects the next member to ask.
    failures: usize,
    /// Whether a member may have submitted the command, so that a later refusal proves nothing.
    may_be_submitted: bool,
    /// The step that was last printed, so that it is not printed again.
    shown: String,
}

impl Removal {
    fn new(now: Duration, remove: &Remove, view: &ClusterView) -> Self {
        let Remove { name, timeout } = *remove;
        let id = name.id;
        let is_lost = (view.members().contains(&name) && view.answer_of(name).is_none())
            || view.configuration.membership().is_lost(id);
        let action = if is_lost {
            ConfigurationAction::RemoveLost { id }
        } else {
            ConfigurationAction::Leave { id, replica_ts: Timestamp::zero(1) }
        };

        Self {
            name,
            command: ConfigurationCommand { changes: view.configuration.changes, action },
            timeline: view.configuration.timeline(),
            is_lost,
            began: now,
            timeout,
            failures: 0,
            may_be_submitted: view.answer_of(name).is_some_and(|answer| answer.is_leaving),
            shown: String::new(),
        }
    }

    /// Retries the command until a cluster view shows its outcome, and returns this cluster view.
    fn finish(
        mut self,
        env: &mut dyn Environment,
        mut view: ClusterView,
    ) -> Result<ClusterView, CommandError> {
        while let Some(step) = self.advance(env, &view)? {
            if env.now() - self.began >= self.timeout {
                let (code, outcome) =
                    if self.may_be_submitted || !self.is_member(&view.configuration) {
                        (EXIT_OUTCOME_UNKNOWN, "may still be removed")
                    } else {
                        (EXIT_FAILED, "is not removed")
                    };
                let name = self.name;
                let reason = format!(
                    "{name} {outcome}: the command has waited for {step}. Retry the command"
                );
                return Err(CommandError::new(code, reason));
            }

            if env.now() - self.began >= PROGRESS_SHOWN_AFTER && self.shown != step {
                env.tell(&format!("waits for {step}"));
                self.shown = step;
            }

            back_off(env, self.began);
            view.refresh(env);
        }
        Ok(view)
    }

    /// Sends the command if it is still needed. Returns the step to wait for, or `None` after the last one.
    fn advance(
        &mut self,
        env: &mut dyn Environment,
        view: &ClusterView,
    ) -> Result<Option<String>, CommandError> {
        let Self { name, .. } = *self;
        let configuration = &view.configuration;

        if !self.is_member(configuration) {
            // The operator may delete the member's data directory next, so wait until the others no longer
            // need it.
            let behind = view.unconfirmed();
            let members = configuration.members().count();
            // After a graceful leave, the member may still hold one of the `ack_replicas` copies of an
            // update, so at least `ack_replicas` other members must confirm.
            let copies =
                if self.is_lost { 1 } else { configuration.settings.ack_replicas().into() };
            let quorum = members / 2 + 1;
            let is_known = members - behind.len() >= copies.clamp(quorum, members);

            let behind = to_strings(&behind).join(", ");
            return Ok(
                (!is_known).then(|| format!("more members to confirm the removal: {behind}"))
            );
        }

        if configuration.changes != self.command.changes {
            return Err(self.refusal(ChangeRefusal::Changed, view));
        }

        // The peers of a busy member can lose contact with it, so they would not refuse the removal.
        let is_running = view.answer_of(name).is_some() || view.is_busy(name);
        if self.is_lost && is_running && !self.may_be_submitted {
            let reason = format!(
                "{name} is not removed, because it is running after all. To let it leave, run `chinwag \
                 remove {name}`"
            );
            return Err(CommandError::new(EXIT_FAILED, reason));
        }

        let reply = self.submit(env, view)?;
        debug!(peer = %name, is_lost = self.is_lost, ?reply, "submitted the removal of a member");
        // Try another member after a refusal too, because this one may be cut off from peers that have a
        // quorum.
        self.failures += usize::from(reply != Some(ConfigurationReply::Submitted));
        let consensus_step = format!("a quorum to agree on the removal of {name}");
        let Some(ConfigurationReply::Refused(objection)) = reply else {
            self.may_be_submitted = true;
            return Ok(Some(consensus_step));
        };

        let is_transient = match objection {
            // The next cluster view shows whether that reconfiguration was ours or another operator's.
            ChangeRefusal::Changed => return Ok(Some(consensus_step)),
            ChangeRefusal::NotLost => env.now() - self.began < MEMBERS_NOTICE_WITHIN,
            ChangeRefusal::NoQuorum => {
                let remaining = view.answering().into_iter().filter(|other| *other != name);
                view.has_quorum()
                    && 2 * remaining.count() >= configuration.members().count()
                    && env.now() - self.began < MEMBERS_NOTICE_WITHIN
            }
            ChangeRefusal::NoMember
            | ChangeRefusal::LastMember
            | ChangeRefusal::NoFreeEntry
            | ChangeRefusal::InUse(_)
            | ChangeRefusal::TooManyKeys
            | ChangeRefusal::NotPermitted
            | ChangeRefusal::TooFew(_) => false,
        };

        if is_transient || self.may_be_submitted {
            return Ok(Some(format!("the members, because {objection}")));
        }
        Err(self.refusal(objection, view))
    }

    /// Sends the command to a member that can submit it, and returns the reply if one arrives in time.
    fn submit(
        &self,
        env: &mut dyn Environment,
        view: &ClusterView,
    ) -> Result<Option<ConfigurationReply>, CommandError> {
        // A member must submit its own leave, whereas any other member can submit its removal as lost.
        let mut candidates = view.answering();
        candidates.retain(|name| (*name == self.name) != self.is_lost);
        let Some(to) = candidates.get(self.failures % candidates.len().max(1)) else {
            return Ok(None);
        };
        env.ask(view, *to, ConfigurationRequest::Submit(self.timeline, self.command.clone()))
    }

    fn is_member(&self, configuration: &Configuration) -> bool {
        configuration.name_of(self.name.id) == Some(self.name)
    }

    /// Returns the error for a refused removal, with a remedy where there is one.
    fn refusal(&self, objection: ChangeRefusal, view: &ClusterView) -> CommandError {
        let name = self.name;
        let members = view.describe_members();
        let is_another_silent = view
            .members()
            .into_iter()
            .any(|other| other != name && view.answer_of(other).is_none());

        let remedy = match objection {
            ChangeRefusal::TooFew(_) => ". Add a member, or lower the number with `chinwag set`",
            ChangeRefusal::NotLost => {
                ". Run the command where it reaches this member, or correct its --advertise"
            }
            ChangeRefusal::NoQuorum if is_another_silent => {
                ". Start or remove the unreachable members first"
            }
            ChangeRefusal::NoQuorum if self.is_lost => {
                ". Connect the others to each other, and retry the command"
            }
            ChangeRefusal::NoQuorum => {
                ". If this member stays cut off, stop it and retry the command"
            }
            _ => "",
        };

        let reason = format!(
            "{name} is not removed, because {objection}. The members are {members}{remedy}"
        );
        CommandError::new(EXIT_FAILED, reason)
    }
}
