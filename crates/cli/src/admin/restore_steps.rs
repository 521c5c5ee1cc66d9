//! The commands that `chinwag doctor` prints for a cluster without a quorum.
//!
//! [`RestoreAdvice`] chooses the data directory to restore, and `data/backup.rs` implements the restore.

use chinwag_node::{
    admin::{ClusterView, RestoreAdvice},
    config::Config,
};
use std::time::SystemTime;

/// Describes the problem, the best data directory, and the steps that restore it.
pub fn explain(config: &Config, view: &ClusterView, advice: &RestoreAdvice) -> String {
    let members = view.members();
    let answering = view.answering();
    let mut lines = vec![format!(
        "ordered updates, fresh reads and reconfigurations need {} of the {} members, and have only {}. \
         Start the others. If they are running, repeat this command on their machines, because they may \
         have a quorum among themselves. Only if they are lost for good, restore the cluster:",
        members.len() / 2 + 1,
        members.len(),
        answering.len()
    )];
    let Some((source, best)) = &advice.best else {
        let remedy = "No replica with intact data answers. Stop all, and run `chinwag restore` with a \
                      backup, or with the result of `chinwag salvage`";
        return format!("{}\n  {remedy}", lines[0]);
    };

    // A directory from an earlier restore must not have this suffix, or the steps would restore that one. The
    // epoch would not do, because it can recur after the restore of an old backup.
    let suffix = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
    let address = if let Some(name) = best.configuration.name_of(best.replica) {
        lines.push(format!("The best data directory is that of {name} at {source}."));
        source
    } else {
        lines.push(format!(
            "The best data directory is that of the read replica at {source}. Stop it after the members, \
             and restore a copy of it in the place of the directory .{suffix} below. If it has no \
             --data-dir, first save it with `chinwag backup FILE --replica NUMBER`."
        ));
        view.address_of(*answering.first().unwrap_or(&members[0]))
    };
    if !advice.ahead.is_empty() {
        lines.push(format!(
            "It lacks updates of {}. To keep them, stop the clients, let the replicas reach each other, and \
             run this command again.",
            advice.ahead.join(", ")
        ));
    }

    if !config.replicas.iter().any(|listed| listed == address) {
        lines.push(format!("First add {address} to the end of `replicas`."));
    }
    lines.push(on_machines(address, &suffix));
    lines.push(in_kubernetes(address, &suffix));
    lines.join("\n  ")
}

/// Returns the steps for replicas that run directly on their machines.
///
/// Without `-T`, a second run would move the directory into the one that the first run has left.
fn on_machines(address: &str, suffix: &str) -> String {
    format!(
        "Stop the clients and all members. At {address}, with its data directory DIR:
    mv -T DIR DIR.{suffix}
    chinwag restore DIR.{suffix} --config FILE --advertise {address} --data-dir DIR --keys OPERATOR_RING
    chinwag serve --config FILE --advertise {address} --data-dir DIR --keys RING
  On each other machine:
    mv -T DIR DIR.{suffix}
    chinwag init --config FILE --join {address} --advertise HOST:PORT --data-dir DIR
    chinwag serve --config FILE --data-dir DIR --keys RING
  With systemd, replace each `serve` by: chown -R chinwag: DIR; systemctl start chinwag"
    )
}

/// Returns the steps for `packaging/kubernetes.yaml`, in which an address begins with the name of its pod.
///
/// The loops continue after an error, because a pod with an empty volume keeps exiting and runs no command.
fn in_kubernetes(address: &str, suffix: &str) -> String {
    let pod =
        address.split('.').next().filter(|host| host.starts_with("chinwag-")).unwrap_or("POD");
    format!(
        "In Kubernetes:
    pods=$(kubectl get pods -l app=chinwag -o name); volume=/var/lib/chinwag
    for pod in $pods; do kubectl exec $pod -- touch $volume/paused; done
    kubectl delete $pods
    kubectl wait --for=create --for=jsonpath='{{.status.phase}}'=Running --timeout=5m $pods
    for pod in $pods; do kubectl exec $pod -- mv -T $volume/data $volume/data.{suffix}; done
    kubectl exec -i {pod} -- env CHINWAG_RING=- /usr/libexec/chinwag/start.sh \
        restore $volume/data.{suffix} < OPERATOR_RING &&
      for pod in $pods; do kubectl exec $pod -- rm $volume/paused; done
  If `restore` fails, the pods stay paused. Remove the cause, and repeat the last two lines."
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn pods_resume_only_after_a_successful_restore() {
        let steps = in_kubernetes("chinwag-1.chinwag:4001", "1800000000");
        let steps = steps.replace("OPERATOR_RING", "/dev/null");
        let commands: Vec<_> = steps.lines().filter(|line| line.starts_with("    ")).collect();
        let kubectl = "case $* in get*) echo a;; *restore*) return $STATUS;; *) echo $*;; esac";
        let script = format!("kubectl() {{ {kubectl}; }}\n{}", commands.join("\n"));

        for status in ["0", "1"] {
            let shell = Command::new("sh").args(["-c", &script]).env("STATUS", status).output();

            let calls = String::from_utf8(shell.unwrap().stdout).unwrap();
            assert_eq!(calls.contains("exec a -- rm"), status == "0", "{calls}");
        }
    }
}
