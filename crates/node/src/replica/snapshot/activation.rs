//! Brings the parts of the host up to date after a peer's snapshot has replaced the replica's state.
//! `installer/mod.rs` downloads the snapshot and makes it durable.

use crate::replica::{Host, HostError, role::Role};

impl Host {
    /// Advances the installation of a downloaded snapshot, if there is one.
    pub(crate) fn install_snapshot(&mut self) -> Result<(), HostError> {
        let Some(timers) = self.installer.install(&mut self.cx)? else { return Ok(()) };

        let now = self.cx.now;
        if let Role::ReadReplica(read_replica) = &mut self.role {
            read_replica.following.on_installed(now);
        }
        if self.audits.divergence().is_some() {
            self.audits.on_repair(now);
        }

        self.damage = None;
        self.lifecycle.on_snapshot_installed();
        self.adopt_configuration(/* is_from_snapshot */ true);
        self.subscribers
            .on_state_replaced(self.cx.machine.node().rules(), self.cx.machine.durable());
        self.update_issuer();

        self.timers.cancel_all();
        self.timers.start_due(now, timers);
        Ok(())
    }

    /// Updates the *issuer* of future replies and watch cursors from the stored state. It consists of the
    /// cluster secret and the timeline (the history since the last restore), which together identify the
    /// history to which a client's timestamps belong.
    pub(crate) fn update_issuer(&mut self) {
        self.cx.outbox.set_issuer(self.cx.machine.secret(), self.cx.machine.durable().timeline());
        self.subscribers.set_issuer(self.cx.machine.durable());
    }
}
