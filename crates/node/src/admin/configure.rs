//! Implements `chinwag set` and `chinwag keys revoke`. Both change the shared settings, which are part of the
//! cluster configuration and so need a consensus round.

use super::{
    ClusterView, CommandError, EXIT_FAILED, EXIT_OUTCOME_UNKNOWN, Environment,
    MEMBERS_NOTICE_WITHIN, back_off, to_strings,
};
use crate::wire::{ConfigurationReply, ConfigurationRequest};
use chinwag_proto::membership::{
    ChangeRefusal, ConfigurationAction, ConfigurationCommand, KeyId, Setting, Settings,
};
use std::{num::NonZeroU64, time::Duration};
use tracing::debug;

/// The command that changes the shared settings.
#[derive(Clone, Copy, Debug)]
pub enum Configure {
    /// Gives a setting a value.
    Set(Setting, NonZeroU64),
    /// Revokes a key.
    Revoke(KeyId),
}

impl Configure {
    /// Submits the change, and waits until every member has applied it. Returns the final cluster view.
    ///
    /// Fails if the members refuse the change, or if some have not confirmed it within `timeout`.
    pub fn run(
        self,
        env: &mut dyn Environment,
        mut view: ClusterView,
        timeout: Duration,
    ) -> Result<ClusterView, CommandError> {
        view.check_one_cluster()?;
        if !self.is_applied_in(&view.configuration.settings) {
            view.confirm_quorum(env);
        }

        let began = env.now();
        // Once a member may have accepted the command, a later refusal no longer proves that nothing has
        // changed.
        let mut may_be_submitted = false;
        let mut failures = 0;
        while !self.is_applied_in(&view.configuration.settings) {
            if !may_be_submitted && !view.has_quorum() && !view.hears_quorum() {
                return Err(view.no_quorum_error("nothing has changed"));
            }

            let reply = self.submit(env, &view, failures)?;
            debug!(?reply, failures, "submitted a change of the shared settings");
            let waited = env.now() - began;
            failures += usize::from(reply != Some(ConfigurationReply::Submitted));

            match reply {
                Some(ConfigurationReply::Refused(refusal)) if !may_be_submitted => {
                    let is_transient =
                        matches!(refusal, ChangeRefusal::Changed | ChangeRefusal::NoQuorum);
                    if !is_transient || waited >= timeout.min(MEMBERS_NOTICE_WITHIN) {
                        let members = view.describe_members();
                        let reason = format!(
                            "nothing has changed, because {refusal}. The members are {members}"
                        );
                        return Err(CommandError::new(EXIT_FAILED, reason));
                    }
                }
                _ if waited >= timeout => {
                    let reason = "the change may still take effect: consensus was not reached in \
                     time. Retry the command";
                    return Err(CommandError::new(EXIT_OUTCOME_UNKNOWN, reason));
                }
                _ => may_be_submitted = true,
            }

            back_off(env, began);
            view.refresh(env);
        }

        self.wait_for_all(env, view, began + timeout)
    }

    /// Waits until all members have the change. Fails at the deadline, if only unreachable members are left,
    /// or if another change has overwritten this one.
    fn wait_for_all(
        self,
        env: &mut dyn Environment,
        mut view: ClusterView,
        deadline: Duration,
    ) -> Result<ClusterView, CommandError> {
        let began = env.now();
        loop {
            if !self.is_applied_in(&view.configuration.settings) {
                return Err(CommandError::new(
                    EXIT_FAILED,
                    "another change has replaced this one. See `chinwag set`",
                ));
            }

            let mut behind = view.unconfirmed();
            behind.retain(|name| {
                view.answer_of(*name)
                    .is_none_or(|answer| !self.is_applied_in(&answer.configuration.settings))
            });
            if behind.is_empty() {
                return Ok(view);
            }

            if env.now() >= deadline || !behind.iter().any(|name| view.is_heard(*name)) {
                let behind = to_strings(&behind).join(", ");
                let reason = format!(
                    "the change is stored, but not confirmed by {behind}. A member applies it when it \
                     reconnects to its peers"
                );
                return Err(CommandError::new(EXIT_OUTCOME_UNKNOWN, reason));
            }

            back_off(env, began);
            view.refresh(env);
        }
    }

    fn is_applied_in(self, settings: &Settings) -> bool {
        match self {
            Self::Set(setting, value) => settings.values.get(&setting) == Some(&value),
            Self::Revoke(key) => settings.revoked.contains(&key),
        }
    }

    /// Sends the command to an answering member, moving on to the next member after each failure. Returns
    /// `None` if no reply arrives.
    fn submit(
        self,
        env: &mut dyn Environment,
        view: &ClusterView,
        failures: usize,
    ) -> Result<Option<ConfigurationReply>, CommandError> {
        let action = match self {
            Self::Set(setting, value) => ConfigurationAction::Set { setting, value },
            Self::Revoke(key) => ConfigurationAction::Revoke { key },
        };
        let command = ConfigurationCommand { changes: view.configuration.changes, action };

        let Some(to) = view.answering().into_iter().cycle().nth(failures) else {
            return Ok(None);
        };
        env.ask(view, to, ConfigurationRequest::Submit(view.configuration.timeline(), command))
    }
}
